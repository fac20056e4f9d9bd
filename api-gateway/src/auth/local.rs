//! Root and the user of this process can read and replace all files of the peer, so they need no password.

use std::sync::LazyLock;

use http::Request;
use http::header::AUTHORIZATION;
use pinfold_http::LocalUser;

const ROOT: u32 = 0;

/// The ID and the name of the user of this process.
static OWN: LazyLock<(u32, String)> = LazyLock::new(|| {
    let id = rustix::process::geteuid().as_raw();
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    (id, name_in(&users, id).map_or_else(|| id.to_string(), str::to_owned))
});

/// The name under which a request counts as that of an administrator. No user of the cluster can have such a name.
/// Credentials in the request take precedence.
pub fn administrator(request: &Request<()>) -> Option<String> {
    let LocalUser(id) = *request.extensions().get()?;
    let (own_id, own_name) = &*OWN;
    match id {
        _ if request.headers().contains_key(AUTHORIZATION) => None,
        ROOT => Some("root+local".to_owned()),
        _ => (id == *own_id).then(|| format!("{own_name}+local")),
    }
}

fn name_in(users: &str, id: u32) -> Option<&str> {
    let has_id = |line: &&str| line.split(':').nth(2).is_some_and(|number| number.parse() == Ok(id));
    users.lines().find(has_id)?.split(':').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_own_user_are_administrators_and_only_through_the_socket() {
        let from = |id: u32| Request::builder().extension(LocalUser(id));
        let name = |request: http::request::Builder| administrator(&request.body(()).unwrap());
        assert_eq!(name(from(ROOT)).as_deref(), Some("root+local"));
        assert!(name(from(OWN.0)).is_some());
        assert_eq!(name(from(OWN.0 + 1)), None);
        assert_eq!(name(from(ROOT).header(AUTHORIZATION, "Bearer x")), None);
        assert_eq!(name(Request::builder()), None);
        assert_eq!(name_in("root:x:0:0::/root:/bin/sh\npinfold:x:998:0::/:/bin/false", 998), Some("pinfold"));
    }
}
