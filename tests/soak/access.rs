//! The credentials of all clients, and the API certificates that they trust. Both change during a run.

use std::path::PathBuf;

use ctl::cli::Global;
use ctl::client::{Client, Outcome};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Name of the administrator that all clients use. Empty while the cluster has no users.
    pub user: String,
    pub login: Option<Login>,
    /// File with the certificates that the clients trust.
    pub trusted: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    Password(String),
    Token(String),
}

impl Access {
    pub fn token(&self) -> Option<&str> {
        match &self.login {
            Some(Login::Token(token)) => Some(token),
            Some(Login::Password(_)) | None => None,
        }
    }

    /// Connects to the API at this address.
    pub async fn connect(&self, api: &str) -> Outcome<Client> {
        let (basic_auth, token) = match &self.login {
            None => (None, None),
            Some(Login::Password(password)) => (Some(format!("{}:{password}", self.user)), None),
            Some(Login::Token(token)) => (None, Some(token.clone())),
        };
        let global = Global {
            host: vec![api.to_owned()],
            format: None,
            timeout: 0,
            basic_auth,
            token,
            https: true,
            ca_cert: Some(self.trusted.clone()),
            no_check_certificate: false,
            config: None,
            given: ctl::cli::Given::default(),
        };
        global.connect().await
    }
}
