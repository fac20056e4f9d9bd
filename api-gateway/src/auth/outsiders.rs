//! Notices when a proxy opens an API without users to other machines.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_doctor::Exposure;

use super::follower::Accounts;
use super::user::User;
use crate::config::{Anonymous, Config};

/// The APIs count as open for this time after a request from another machine.
const MEMORY: Duration = Duration::from_secs(7 * 24 * 3600);

pub struct Outsiders {
    /// What they can do. `None` if the operator has permitted them.
    exposure: Option<Exposure>,
    accounts: Arc<Accounts>,
    last_request: Mutex<Option<Instant>>,
}

impl Outsiders {
    pub fn new(config: &Config, accounts: Arc<Accounts>) -> Outsiders {
        let exposure = match config.anonymous {
            Anonymous::FromEverywhere => None,
            Anonymous::FromThisMachine if config.refuses_forwarded_changes => Some(Exposure::Reading),
            Anonymous::FromThisMachine => Some(Exposure::Everything),
        };
        Outsiders { exposure, accounts, last_request: Mutex::default() }
    }

    /// Records a request, and returns as whom it runs.
    pub(super) fn admit(&self) -> User {
        *self.last_request.lock() = Some(Instant::now());
        match self.exposure {
            Some(Exposure::Reading) => User::Outsider,
            Some(Exposure::Everything) | None => User::Anyone,
        }
    }

    /// `None` unless other machines are known to reach the APIs without permission.
    pub fn exposure(&self) -> Option<Exposure> {
        let is_recent = self.last_request.lock().is_some_and(|at| at.elapsed() < MEMORY);
        let has_users = self.accounts.current().is_some_and(|directory| directory.has_users());
        self.exposure.filter(|_| is_recent && !has_users)
    }
}
