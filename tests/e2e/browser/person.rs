//! Simulates a user of the web page in a real browser. Also checks the size, layout and accessibility of each page.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::devtools::{Scheme, Tab};
use pinfold_tests::needs::{self, Need, npm_package};
use serde_json::json;

/// Environment variable with the folder in which to save pictures of all pages. `tests/web-page.sh` sets it. Without
/// it, no pictures are saved.
const PICTURES: &str = "PINFOLD_PICTURES";
const WIDTHS: [u32; 2] = [1240, 390];
/// Maximum size of a page with everything that it loads.
const MAX_PAGE_BYTES: u64 = 100_000;

pub struct Person {
    pub tab: Tab,
    root: String,
    /// The accessibility checker, if it is installed.
    axe: Option<String>,
    pictures: Option<PathBuf>,
}

impl Person {
    /// Opens a browser for the web page of the first peer. If the accessibility checker is not installed, reports that
    /// a part of `test` is skipped.
    pub async fn new(cluster: &TestCluster) -> Person {
        let axe = needs::are_met(&[Need::AxeCore]).then(|| {
            let folder = npm_package("axe-core").expect("the package is installed");
            std::fs::read_to_string(folder.join("axe.min.js")).expect("the script of axe-core")
        });
        let root = format!("http://{}/ui/", cluster.peer(0).api.replace("127.0.0.1", "localhost"));
        Person { tab: Tab::start().await, root, axe, pictures: std::env::var_os(PICTURES).map(PathBuf::from) }
    }

    pub async fn open(&mut self, path: &str) {
        self.tab.open(&format!("{}{path}", self.root)).await;
    }

    /// Checks the current page in a wide and in a narrow window, with light and with dark colours. The page must be
    /// small, fit the width of the window, and be accessible.
    pub async fn look(&mut self, name: &str) {
        let size = "[...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]
            .reduce((sum, file) => sum + file.decodedBodySize, 0)";
        self.tab.wait_for("document.readyState === 'complete'").await;
        let bytes = self.tab.run(size).await.unwrap().as_u64().unwrap();
        assert!((1..MAX_PAGE_BYTES).contains(&bytes), "{name} has {bytes} bytes");
        if let Some(axe) = &self.axe {
            self.tab.run(axe).await.unwrap();
        }
        for width in WIDTHS {
            for scheme in [Scheme::Light, Scheme::Dark] {
                self.tab.resize(width, scheme).await;
                let page = format!("{name}-{width}-{}", scheme.name());
                let is_wide = self.tab.run("document.documentElement.scrollWidth > innerWidth").await.unwrap();
                assert_eq!(is_wide, json!(false), "{page} is too wide");
                if self.axe.is_some() {
                    let problems = "axe.run().then(({ violations }) => violations.map(
                        problem => [problem.id, ...problem.nodes.map(node => node.html + node.failureSummary)]))";
                    assert_eq!(self.tab.run(problems).await.unwrap(), json!([]), "{page}");
                }
                if let Some(folder) = &self.pictures {
                    let picture = STANDARD.decode(self.tab.picture().await).unwrap();
                    std::fs::write(folder.join(format!("{page}.webp")), picture).unwrap();
                }
            }
        }
        self.tab.resize(WIDTHS[0], Scheme::Light).await;
    }
}
