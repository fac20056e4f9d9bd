//! Progress bars, which appear only on a terminal.

use std::sync::Arc;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use pinfold_client::{Activity, Progress};

use crate::cli::Encoding;
use crate::output::{self, size_text};

/// Shows the progress of an upload or a download in this bar.
pub fn shown_in(bar: &ProgressBar) -> Arc<dyn Progress> {
    Arc::new(Shown(bar.clone()))
}

struct Shown(ProgressBar);

impl Progress for Shown {
    fn is_watched(&self) -> bool {
        !self.0.is_hidden()
    }

    fn set_position(&self, bytes: u64) {
        self.0.set_position(bytes);
    }

    fn advance(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    fn set_activity(&self, activity: Activity) {
        self.0.set_message(match activity {
            Activity::SendingBlocks(bytes) => format!("{} sent", size_text(bytes)),
            Activity::SendingFiles(bytes) => format!("sent, {} read", HumanBytes(bytes)),
            Activity::Interrupted => "interrupted; trying again".to_owned(),
        });
    }

    fn warn(&self, message: &str) {
        self.0.suspend(|| output::note(message));
    }
}

/// Creates a bar that counts bytes. Without a total, it is a spinner. Hidden for JSON output.
pub fn bytes(encoding: Encoding, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta} {wide_msg}",
        None => "{spinner} {bytes} {bytes_per_sec} {wide_msg}",
    };
    create(encoding, total, template)
}

/// Creates a bar that counts pins. Without a total, it is a spinner. Hidden for JSON output.
pub fn pins(encoding: Encoding, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{bar:30} {human_pos}/{human_len} pins {wide_msg}",
        None => "{spinner} {human_pos} pins {wide_msg}",
    };
    create(encoding, total, template)
}

/// Creates a spinner that counts things. Hidden for JSON output.
pub fn items(encoding: Encoding, what: &str) -> ProgressBar {
    create(encoding, None, &format!("{{spinner}} {{human_pos}} {what}"))
}

fn create(encoding: Encoding, total: Option<u64>, template: &str) -> ProgressBar {
    let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    match encoding {
        Encoding::Json => bar.set_draw_target(ProgressDrawTarget::hidden()),
        Encoding::Text => {}
    }
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
