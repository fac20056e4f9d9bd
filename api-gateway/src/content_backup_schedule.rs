//! The settings of scheduled content backups. [`crate::jobs::backups`] runs them.

use std::time::Duration;

use pinfold_backup::{Keep, Target};
use pinfold_common::config::File;
use pinfold_common::model::content_backups::WORKER;
use pinfold_common::program::workers::Worker;
use pinfold_common::{Error, Result};

#[derive(Clone)]
pub struct Schedule {
    pub target: String,
    pub interval: Duration,
    pub keep: Keep,
    /// Whether the backups have the private keys of names.
    pub with_keys: bool,
    pub worker: Worker,
}

impl Schedule {
    /// Returns `None` if there is no target.
    pub fn of(file: &File) -> Result<Option<Schedule>> {
        let target = file.string("backup.target")?.to_owned();
        let with_keys = file.bool("backup.target_with_keys")?;
        if target.is_empty() {
            return Ok(None);
        }
        if !target.contains("://") && !std::path::Path::new(&target).is_absolute() {
            return Err(Error::invalid("backup.target: must be an absolute path, or s3://<bucket>/<prefix>"));
        }
        Target::check_name(&target).map_err(|error| error.context("backup.target"))?;
        let interval = file.positive_duration("backup.target_interval")?;
        let number = |key: &'static str| file.uint(key).map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let last = number("backup.target_keep")?;
        if last == 0 {
            return Err(Error::invalid("backup.target_keep: must be at least 1"));
        }
        let keep = Keep {
            last: Some(last),
            weekly: Some(number("backup.target_keep_weekly")?),
            monthly: Some(number("backup.target_keep_monthly")?),
            interval: Some(interval),
        };
        Ok(Some(Schedule {
            target,
            interval,
            keep,
            with_keys,
            worker: Worker::in_one_step(WORKER, "byte").startable(),
        }))
    }
}
