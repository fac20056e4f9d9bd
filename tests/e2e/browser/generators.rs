//! Publishes the unchanged output of real site generators, and visits it in a real browser.

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::devtools::Tab;
use pinfold_tests::needs::{self, Need, npm_package};
use tokio::process::Command;

use crate::names::Folder;

/// Runs a generator in a project, and publishes the folder `dist`. Returns a browser and the URL of the site.
async fn deploy(project: &Folder, command: &str) -> (TestCluster, Tab, String) {
    if let Some(package) = npm_package("vite") {
        std::os::unix::fs::symlink(package.parent().unwrap(), project.path("node_modules")).unwrap();
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).current_dir(project.top()).env("ASTRO_TELEMETRY_DISABLED", "1").kill_on_drop(true);
    let built = shell.output().await.unwrap();
    assert!(built.status.success(), "{}{}", built.stdout.escape_ascii(), built.stderr.escape_ascii());

    let cluster = TestCluster::start(1).await;
    let dist = project.path("dist");
    let (code, out, err) = cluster.run_ctl(0, &["publish", "blog", dist.to_str().unwrap(), "--site"]).await;
    assert!(code == 0 && !err.contains("warning"), "{out}{err}");
    let url = err.lines().find_map(|line| line.strip_prefix("open it at ")).unwrap().to_owned();
    crate::names::is_served(&cluster, 0, "blog.localhost").await;
    (cluster, Tab::start().await, url)
}

/// Fails if the site has not delivered something that the page has asked it for.
async fn check_resources(tab: &mut Tab) {
    tab.wait_for("document.readyState === 'complete'").await;
    let failed = "performance.getEntriesByType('resource').filter(({ name, responseStatus }) =>
        name.startsWith(origin) && !name.endsWith('favicon.ico') && responseStatus >= 400).map(file => file.name)";
    assert_eq!(tab.run(failed).await.unwrap(), serde_json::json!([]));
}

async fn shows(tab: &mut Tab, text: &str) {
    tab.wait_for(&format!("document.body?.innerText.includes({text:?})")).await;
}

const IS_RED: &str = "getComputedStyle(document.body).color === 'rgb(200, 0, 0)'";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn an_application_of_vite_works_at_each_of_its_routes() {
    if !needs::are_met(&[Need::Chromium, Need::Vite]) {
        return;
    }
    let project = Folder::with(&[
        ("index.html", "<!doctype html><title>App</title><script type=module src=/main.js></script>"),
        ("style.css", "body { color: rgb(200, 0, 0) }"),
        ("main.js", "import './style.css'; import('./route.js').then(route => route.show());"),
        (
            "route.js",
            "export async function show() {
                localStorage.visited = 'yes';
                const { id } = await (await fetch('/.well-known/app.json')).json();
                document.body.textContent = `${id} at ${location.pathname}`;
            }",
        ),
        ("public/.well-known/app.json", r#"{"id": "shop"}"#),
        ("public/_redirects", "/* /index.html 200"),
        ("public/_headers", "/*\n  Content-Security-Policy: script-src 'self'"),
    ]);
    let (_cluster, mut tab, url) = deploy(&project, "node_modules/.bin/vite build").await;
    tab.open(&format!("{url}account/settings")).await;
    shows(&mut tab, "shop at /account/settings").await;
    tab.wait_for(IS_RED).await;
    check_resources(&mut tab).await;
    let inline = "document.head.append(Object.assign(document.createElement('script'), { text: 'window.ran = 1' })), 'ran' in window";
    assert_eq!(tab.run(inline).await.unwrap(), false, "the policy of _headers applies");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn the_pages_of_astro_link_to_each_other_without_extensions() {
    if !needs::are_met(&[Need::Chromium, Need::Astro]) {
        return;
    }
    let config = "export default { cacheDir: 'cache', vite: { cacheDir: 'cache' }, \
        build: { format: 'file', inlineStylesheets: 'never' } };";
    let project = Folder::with(&[
        ("package.json", r#"{"type": "module"}"#),
        ("astro.config.mjs", config),
        ("src/pages/index.astro", "<a href='/posts'>All posts</a><style is:global>body { color: #c80000 }</style>"),
        ("src/pages/posts.astro", "<a href='/posts/café'>First post</a>"),
        ("src/pages/posts/café.md", "# Coffee is ready"),
        ("src/pages/404.astro", "<h1>Nothing here</h1>"),
    ]);
    let (_cluster, mut tab, url) = deploy(&project, "node_modules/.bin/astro build").await;
    tab.open(&url).await;
    tab.wait_for(IS_RED).await;
    check_resources(&mut tab).await;
    tab.click("All posts").await;
    shows(&mut tab, "First post").await;
    tab.click("First post").await;
    shows(&mut tab, "Coffee is ready").await;
    tab.open(&format!("{url}_astro/")).await;
    shows(&mut tab, "Nothing here").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_manual_of_mkdocs_can_be_searched() {
    if !needs::are_met(&[Need::Chromium, Need::MkDocs]) {
        return;
    }
    let project = Folder::with(&[
        // The theme would load its highlighter from another host.
        (
            "mkdocs.yml",
            "site_name: Manual\ndocs_dir: pages\nsite_dir: dist\ntheme: { name: mkdocs, highlightjs: false }",
        ),
        ("pages/index.md", "# Welcome"),
        ("pages/guide/sheep.md", "# Shearing\nWool grows again."),
    ]);
    let (_cluster, mut tab, url) = deploy(&project, "mkdocs build").await;
    tab.open(&format!("{url}guide/sheep")).await;
    shows(&mut tab, "Wool grows again").await;
    check_resources(&mut tab).await;
    tab.open(&format!("{url}?q=wool")).await;
    tab.wait_for("document.querySelector('#mkdocs-search-results')?.textContent.includes('Shearing')").await;
    tab.open(&format!("{url}guide/goats/")).await;
    shows(&mut tab, "Page not found").await;
    check_resources(&mut tab).await;
}
