//! Small features that keep their state in the replicated settings.

pub mod content_backups;
pub mod log_levels;
