//! Prints measured values with their ratio to a baseline, and goals with PASS or FAIL.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

type Figures = BTreeMap<String, f64>;

pub struct Report {
    figures: Figures,
    baseline: Figures,
    /// Results of IPFS Cluster on this machine.
    ipfs_cluster: Figures,
    failed: usize,
    passed: usize,
}

impl Report {
    pub fn new(baseline: Option<&Path>, ipfs_cluster: Option<&Path>) -> Result<Report, String> {
        let (baseline, ipfs_cluster) = (load(baseline)?, load(ipfs_cluster)?);
        Ok(Report { figures: Figures::new(), baseline, ipfs_cluster, failed: 0, passed: 0 })
    }

    pub fn section(&self, title: &str) {
        println!("\n{title}");
    }

    /// Prints a value, and its ratio to the baseline if there is one.
    pub fn figure(&mut self, name: &str, what: &str, value: f64, unit: &str) {
        self.figures.insert(name.to_owned(), value);
        let ratio = self.ratio(name, &self.baseline).map(|ratio| format!("   {ratio:.2} x baseline"));
        let ratio = ratio.unwrap_or_default();
        let digits = if value.abs() < 10.0 { 2 } else { usize::from(value.abs() < 100.0) };
        println!("  {what:<58} {value:>12.digits$} {unit}{ratio}");
    }

    pub fn get(&self, name: &str) -> Option<f64> {
        self.figures.get(name).copied()
    }

    pub fn baseline(&self, name: &str) -> Option<f64> {
        self.baseline.get(name).copied()
    }

    fn ratio(&self, name: &str, others: &Figures) -> Option<f64> {
        let other = others.get(name).filter(|other| **other > 0.0)?;
        Some(self.get(name)? / other)
    }

    /// Divides the figure `name` by the same figure of IPFS Cluster, and checks the ratio with `holds`. Does nothing if
    /// IPFS Cluster was not measured.
    pub fn goal_against_ipfs_cluster(&mut self, name: &str, what: &str, holds: impl FnOnce(f64) -> bool) {
        if let Some(ratio) = self.ratio(name, &self.ipfs_cluster) {
            self.goal(what, holds(ratio), &format!("{ratio:.2} x"));
        }
    }

    pub fn goal(&mut self, what: &str, holds: bool, detail: &str) {
        println!("  {} {what}: {detail}", if holds { "PASS" } else { "FAIL" });
        if holds {
            self.passed += 1;
        } else {
            self.failed += 1;
        }
    }

    pub fn save(&self, path: &Path) {
        let text = serde_json::to_string_pretty(&self.figures).unwrap_or_default();
        if let Err(error) = std::fs::write(path, text) {
            eprintln!("bench: write {}: {error}", path.display());
        }
    }

    pub fn finish(&self) -> ExitCode {
        println!("\ngoals: {} passed, {} failed", self.passed, self.failed);
        if self.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Reads the figures that [`Report::save`] has written. Returns an empty map if `path` is `None`.
fn load(path: Option<&Path>) -> Result<Figures, String> {
    let Some(path) = path else { return Ok(Figures::new()) };
    let failed = |error: &dyn Display| format!("read {}: {error}", path.display());
    let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
    serde_json::from_str(&text).map_err(|error| failed(&error))
}

/// Returns the median. There must be at least one value.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    f64::midpoint(values[middle], values[(values.len() - 1) / 2])
}
