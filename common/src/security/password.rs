//! Reads the passwords of API users, and hashes them with Argon2id.

use std::io::{BufRead as _, IsTerminal as _};

use argon2::{Argon2, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use rand::Rng as _;

use crate::{Error, Result, text};

const MIN_PASSWORD_CHARS: usize = 8;
/// Maximum length of a password. Longer ones would not fit in an HTTP header.
const MAX_PASSWORD_BYTES: usize = 1024;
const SALT_BYTES: usize = 16;
/// Maximum duration of a session that a user has started with a password.
pub const MAX_SESSION_SECONDS: i64 = 24 * 3600;

/// Checks whether a new password is acceptable.
pub fn check_new(password: &str) -> Result<()> {
    if password.chars().count() < MIN_PASSWORD_CHARS {
        return Err(Error::invalid(format!("password: must have at least {MIN_PASSWORD_CHARS} characters")));
    }
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(Error::invalid(format!("password: must have at most {MAX_PASSWORD_BYTES} bytes")));
    }
    Ok(())
}

/// Hashes a password with a random salt. Takes 19 MiB of memory and some tens of milliseconds.
pub fn hash(password: &str) -> Result<String> {
    let failed = |error: argon2::password_hash::Error| Error::internal(format!("hash a password: {error}"));
    let mut salt = [0; SALT_BYTES];
    rand::rng().fill_bytes(&mut salt);
    Ok(Argon2::default().hash_password_with_salt(password.as_bytes(), &salt).map_err(failed)?.to_string())
}

/// Whether a password matches a hash. Takes as long as [`hash`].
pub fn verify(password: &str, hash: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else { return false };
    Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()
}

/// Asks for an existing password on the terminal.
pub fn read_existing(user: &str) -> Result<String> {
    let password = rpassword::prompt_password(format!("Password of {user}: "));
    password.map_err(|error| {
        Error::invalid(format!(
            "cannot ask for the password of {user} without a terminal ({error}); set CLUSTER_CREDENTIALS to \
             {user}:<password>, or use a token"
        ))
    })
}

/// Reads a new password: twice from the terminal, without showing it, or one line from standard input if that is not a
/// terminal.
pub fn read_new(user: &str) -> Result<String> {
    let failed = |error: std::io::Error| Error::invalid(format!("read the password: {error}"));
    let password = if std::io::stdin().is_terminal() {
        let first = rpassword::prompt_password(format!("New password for {user}: ")).map_err(failed)?;
        if first != rpassword::prompt_password("Repeat it: ").map_err(failed)? {
            return Err(Error::invalid("the passwords differ"));
        }
        first
    } else {
        let mut line = String::new();
        text::Reader::new(std::io::stdin().lock()).read_line(&mut line).map_err(failed)?;
        line.trim_end_matches(['\r', '\n']).to_owned()
    };
    check_new(&password)?;
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_matches_a_hash() {
        let hashed = hash("correct horse").unwrap();
        assert!(hashed.starts_with("$argon2id$"), "{hashed}");
        assert_ne!(hashed, hash("correct horse").unwrap(), "each hash has its own salt");
        assert!(verify("correct horse", &hashed));
        for wrong in ["correct hors", "correct horse ", ""] {
            assert!(!verify(wrong, &hashed), "{wrong:?}");
        }
        assert!(!verify("correct horse", "not a hash"));
    }

    /// A test vector of Argon2's reference implementation, in the form in which all releases store hashes.
    #[test]
    fn a_stored_hash_stays_valid() {
        assert!(verify(
            "password",
            "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4"
        ));
    }

    #[test]
    fn new_passwords_have_a_minimum_and_a_maximum_length() {
        assert!(check_new("7 chars").is_err() && check_new(&"x".repeat(1025)).is_err());
        assert!(check_new("äöüäöüäö").is_ok() && check_new(&"x".repeat(1024)).is_ok());
    }
}
