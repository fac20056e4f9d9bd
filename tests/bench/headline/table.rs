//! The rows of the comparisons, as a table in Markdown and as a chart.

use crate::report::{Report, median};

#[derive(Clone, Copy)]
pub enum Unit {
    /// More is better.
    Rate(&'static str),
    /// Less is better.
    Cost(&'static str),
}

pub struct Row {
    /// The name of the figure in a saved report.
    pub name: String,
    pub work: String,
    pub beside: &'static str,
    pub unit: Unit,
    /// The minimum for the ratio, in which more than 1 is better for Pinfold.
    pub goal: f64,
}

struct Measured {
    row: Row,
    ours: f64,
    /// `None` if the other program is not installed.
    theirs: Option<f64>,
}

impl Measured {
    fn ratio(&self) -> Option<f64> {
        self.theirs.map(|theirs| match self.row.unit {
            Unit::Rate(_) => self.ours / theirs,
            Unit::Cost(_) => theirs / self.ours,
        })
    }

    fn text(&self, value: f64) -> String {
        let (Unit::Rate(unit) | Unit::Cost(unit)) = self.row.unit;
        format!("{value:.digits$} {unit}", digits = usize::from(value < 100.0))
    }
}

pub struct Table<'a> {
    pub report: &'a mut Report,
    rows: Vec<Measured>,
}

impl Table<'_> {
    pub fn new(report: &mut Report) -> Table<'_> {
        Table { report, rows: Vec::new() }
    }

    /// Takes the results of all rounds. `theirs` is empty if the other program is not installed.
    pub fn add(&mut self, row: Row, ours: Vec<f64>, theirs: Vec<f64>) {
        self.report.section(&row.work);
        println!("  rounds: {ours:.1?}; {}: {theirs:.1?}", row.beside);
        let measured = Measured { row, ours: median(ours), theirs: (!theirs.is_empty()).then(|| median(theirs)) };

        let Row { name, beside, unit: Unit::Rate(unit) | Unit::Cost(unit), goal, .. } = &measured.row;
        self.report.figure(name, "median", measured.ours, unit);
        match measured.ratio() {
            Some(ratio) => {
                self.report.goal(&format!("at least {goal} x {beside}"), ratio >= *goal, &format!("{ratio:.2} x"))
            }
            None => println!("  not compared, because {beside} is missing"),
        }
        self.rows.push(measured);
    }

    pub fn print(&self) {
        if !self.rows.is_empty() {
            println!("\n| Work | Pinfold | Compared with | Ratio | Goal |\n|---|---|---|---|---|");
        }
        for measured in &self.rows {
            let Row { work, beside, goal, .. } = &measured.row;
            let theirs =
                measured.theirs.map(|theirs| format!("{beside}: {}", measured.text(theirs))).unwrap_or_default();
            let ratio = measured.ratio().map(|ratio| format!("{ratio:.2}")).unwrap_or_default();
            println!("| {work} | {} | {theirs} | {ratio} | {goal} |", measured.text(measured.ours));
        }
    }

    /// A bar for each ratio, on a logarithmic scale around 1.
    pub fn chart(&self) -> String {
        const LINE: f64 = 24.0;
        const TOP: f64 = 34.0;
        const EQUAL_X: f64 = 600.0;
        const DOUBLING_X: f64 = 75.0;

        let compared: Vec<(&Row, f64)> = self.rows.iter().filter_map(|one| Some((&one.row, one.ratio()?))).collect();
        let height = TOP + LINE * compared.len() as f64 + 8.0;
        let mut parts = vec![
            format!(
                r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 {height}" font-family="sans-serif" font-size="13">"#
            ),
            r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
            format!(r#"<text x="{}" y="20" text-anchor="end">Pinfold is worse</text>"#, EQUAL_X - 8.0),
            format!(r#"<text x="{}" y="20">Pinfold is better</text>"#, EQUAL_X + 8.0),
        ];
        for (number, (Row { work, beside, .. }, ratio)) in compared.into_iter().enumerate() {
            let y = TOP + LINE * number as f64;
            let end = EQUAL_X + DOUBLING_X * ratio.log2().clamp(-1.5, 3.2);
            let (left, right) = (end.min(EQUAL_X), end.max(EQUAL_X));
            let color = if ratio < 1.0 { "#c2571a" } else { "#1f6fb2" };
            parts.extend([
                format!(r#"<text x="8" y="{}">{}, beside {beside}</text>"#, y + 13.0, work.replace('`', "")),
                format!(r#"<rect x="{left:.0}" y="{y}" width="{:.0}" height="17" fill="{color}"/>"#, right - left),
                format!(r#"<text x="{:.0}" y="{}">{ratio:.2} ×</text>"#, right + 6.0, y + 13.0),
            ]);
        }
        parts.push(format!(r#"<path d="M{EQUAL_X} 6V{}" stroke="black"/>"#, height - 6.0));
        parts.join("\n") + "\n</svg>\n"
    }
}
