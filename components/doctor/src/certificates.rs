//! Checks when the certificates of the public ports expire.

use std::path::Path;
use std::time::Duration;

use pinfold_common::acme::{AcmeFiles, StoredCertificate};
use pinfold_common::config::File;
use pinfold_common::config::keys::Key;
use pinfold_common::time::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use super::finding::{Finding, Severity, in_words};

/// Certificates that expire within this time are reported. Tools that renew certificates do so earlier.
const WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);

pub fn certificates(file: &File) -> Vec<Finding> {
    let keys = Key::all().filter(|key| key.path.ends_with(".ssl_cert_file"));
    let files = keys.filter_map(|key| Some((key.path, file.string(key.path).ok().filter(|name| !name.is_empty())?)));
    let now = Timestamp::now().seconds;
    let provided = files.filter_map(|(key, name)| check(key, &file.folder().join(name), now));
    let automatic = file.acme_files().ok().flatten();
    provided.chain(automatic.and_then(|files| automatic_certificate(&files, now))).collect()
}

/// Reports why the last attempt to obtain or renew the certificate failed.
fn automatic_certificate(files: &AcmeFiles, now_seconds: i64) -> Option<Finding> {
    let problem = files.problem()?;
    let left = files.stored().and_then(|stored| u64::try_from(stored.valid_until.saturating_sub(now_seconds)).ok());
    let (severity, why) = match left {
        Some(left) => {
            let left = in_words(Duration::from_secs(left));
            (Severity::Risk, format!("The current certificate expires in {left}. After that, browsers refuse it."))
        }
        None => (
            Severity::Failure,
            "Without a valid certificate, browsers show a warning instead of the web page.".to_owned(),
        ),
    };
    Some(Finding::new(severity, "certificate", problem.what, why, problem.action))
}

fn check(key: &str, path: &Path, now_seconds: i64) -> Option<Finding> {
    let shown = path.display();
    let renew = format!("Renew the certificate and write it to {shown}. The peer then loads it automatically.");
    let until = match expiry(path) {
        Ok(until) => until,
        Err(error) => {
            let what = format!("{key}: {shown} cannot be read: {error}.");
            return Some(Finding::new(
                Severity::Failure,
                "certificate",
                what,
                "The API cannot start without this file.",
                renew,
            ));
        }
    };
    let left = u64::try_from(until.saturating_sub(now_seconds)).map(Duration::from_secs);
    let (severity, what) = match left {
        Ok(left) if left > WARNING_PERIOD => return None,
        Ok(left) => (Severity::Risk, format!("{key}: the certificate {shown} expires in {}.", in_words(left))),
        Err(_) => {
            let since = Duration::from_secs(until.abs_diff(now_seconds));
            (Severity::Failure, format!("{key}: the certificate {shown} expired {} ago.", in_words(since)))
        }
    };
    Some(Finding::new(severity, "certificate", what, "Clients refuse an expired certificate.", renew))
}

/// Returns the Unix time at which the first certificate in a PEM file expires.
fn expiry(path: &Path) -> Result<i64, String> {
    let pem = pinfold_common::text::read_to_string(path).map_err(|error| error.to_string())?;
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| error.to_string())?;
    let parsed = StoredCertificate::parse(&certificate).ok_or("it is not an X.509 certificate")?;
    Ok(parsed.valid_until)
}

#[cfg(test)]
mod tests {
    use pinfold_common::acme::AcmeProblem;
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_failed_renewal_is_a_risk_until_the_certificate_expires() {
        let folder = tempfile::tempdir().unwrap();
        let files = AcmeFiles::new(folder.path(), "https://ca.example");
        std::fs::create_dir_all(files.folder()).unwrap();
        assert_eq!(automatic_certificate(&files, 0), None);
        let problem = AcmeProblem {
            what: "It fails.".to_owned(),
            action: "Repair it.".to_owned(),
            domains: Vec::new(),
            failed_at: 0,
            earliest_retry: 0,
        };
        files.set_problem(Some(&problem)).unwrap();
        let without_any = automatic_certificate(&files, 0).unwrap();
        assert_eq!((without_any.severity, without_any.what.as_str()), (Severity::Failure, "It fails."));
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2030, 1, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        std::fs::write(files.certificate(), &certificate).unwrap();
        assert_eq!(files.stored(), None, "the key is missing");
        std::fs::write(files.certificate(), key.serialize_pem() + &certificate).unwrap();
        let on = |day: &str| automatic_certificate(&files, Timestamp::parse(day).unwrap().seconds).unwrap();
        let valid = on("2030-01-28T00:00:00Z");
        assert!(valid.severity == Severity::Risk && valid.why.contains("expires in 3 days"), "{valid:?}");
        assert_eq!(on("2030-02-02T00:00:00Z").severity, Severity::Failure);
    }

    #[test]
    fn certificates_are_reported_before_they_expire() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("api.crt");
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2030, 1, 31);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&path, certificate.pem()).unwrap();
        let on = |day: &str| check("api.restapi.ssl_cert_file", &path, Timestamp::parse(day).unwrap().seconds);
        assert_eq!(on("2030-01-01T00:00:00Z"), None);
        let soon = on("2030-01-28T00:00:00Z").unwrap();
        assert!(soon.severity == Severity::Risk && soon.what.ends_with("expires in 3 days."), "{soon:?}");
        assert!(soon.what.starts_with("api.restapi.ssl_cert_file: "), "{soon:?}");
        let late = on("2030-02-02T00:00:00Z").unwrap();
        assert!(late.severity == Severity::Failure && late.what.ends_with("expired 2 days ago."), "{late:?}");
        std::fs::write(&path, "damaged").unwrap();
        assert_eq!(on("2030-01-01T00:00:00Z").unwrap().severity, Severity::Failure);
    }
}
