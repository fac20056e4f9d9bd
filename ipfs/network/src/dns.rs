//! The DNS servers of this machine, for TXT records. DHCP or a VPN can name them long after the start, so each look-up
//! reads the settings again.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use hickory_resolver::TokioResolver;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::system_conf::parse_resolv_conf;
use parking_lot::Mutex;

const SETTINGS_FILE: &str = "/etc/resolv.conf";

pub struct Dns {
    file: PathBuf,
    /// Kept while the settings stay the same, because the resolver has a cache.
    current: Mutex<Option<Configured>>,
}

struct Configured {
    settings: Vec<u8>,
    resolver: Arc<TokioResolver>,
}

impl Default for Dns {
    fn default() -> Dns {
        Dns { file: PathBuf::from(SETTINGS_FILE), current: Mutex::default() }
    }
}

impl Dns {
    /// Returns a resolver with the present settings, or why they are unusable.
    pub fn resolver(&self) -> Result<Arc<TokioResolver>, String> {
        let unusable = |error: &dyn Display| format!("{}: {error}", self.file.display());
        let settings = std::fs::read(&self.file).map_err(|error| unusable(&error))?;
        let mut current = self.current.lock();
        if let Some(known) = current.as_ref().filter(|known| known.settings == settings) {
            return Ok(known.resolver.clone());
        }

        let (config, options) = parse_resolv_conf(&settings).map_err(|error| unusable(&error))?;
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = Arc::new(builder.with_options(options).build().map_err(|error| unusable(&error))?);
        *current = Some(Configured { settings, resolver: resolver.clone() });
        Ok(resolver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_resolver_follows_its_settings_and_no_failure_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let dns = Dns { file: folder.path().join("resolv.conf"), ..Dns::default() };
        assert!(dns.resolver().err().unwrap().contains("No such file"));
        std::fs::write(&dns.file, "").unwrap();
        assert!(dns.resolver().err().unwrap().contains("no nameservers"));

        std::fs::write(&dns.file, "nameserver 127.0.0.1\noptions attempts:1\n").unwrap();
        let first = dns.resolver().unwrap();
        assert!(Arc::ptr_eq(&first, &dns.resolver().unwrap()));
        std::fs::write(&dns.file, "nameserver 127.0.0.1\noptions attempts:3\n").unwrap();
        assert_eq!([first, dns.resolver().unwrap()].map(|resolver| resolver.options().attempts), [1, 3]);
    }
}
