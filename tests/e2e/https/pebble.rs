//! Runs Pebble, the test server of Let's Encrypt. It uses a DNS server that returns 127.0.0.1 for every domain.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ctl::local::ports::Ports;
use pinfold_test_support::wait::eventually;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use reqwest::{Certificate, Client};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};
use tokio::process::{Child, Command};

/// The configuration of a Pebble server. At each start, the server creates a new certificate authority, which knows no
/// accounts.
pub struct Pebble {
    folder: TempDir,
    ports: Ports,
    /// Port to which the server connects to check that a domain belongs to the peer. Real certificate authorities use
    /// port 443.
    checked_port: u16,
    dns: String,
}

impl Pebble {
    pub async fn new(checked_port: u16) -> Pebble {
        let folder = tempfile::tempdir().unwrap();
        write_certificates(folder.path());
        let dns = start_dns().await;
        Pebble { folder, ports: Ports::free().unwrap(), checked_port, dns }
    }

    pub fn directory(&self) -> String {
        format!("https://localhost:{}/dir", self.ports.gateway)
    }

    /// Path of the CA certificate for TLS connections to the server itself.
    pub fn ca_file(&self) -> String {
        self.folder.path().join("ca.pem").display().to_string()
    }

    /// Starts the server. Dropping the returned process kills it.
    pub async fn start(&self, lifetime: Duration) -> (Child, Certificate) {
        let at = |name: &str| self.folder.path().join(name).display().to_string();
        let config = json!({"pebble": {
            "listenAddress": format!("127.0.0.1:{}", self.ports.gateway),
            "managementListenAddress": format!("127.0.0.1:{}", self.ports.monitor),
            "certificate": at("server.pem"),
            "privateKey": at("server.key"),
            "httpPort": 1,
            "tlsPort": self.checked_port,
            "profiles": {"default": {"description": "the only one", "validityPeriod": lifetime.as_secs()}},
        }});
        std::fs::write(at("config.json"), config.to_string()).unwrap();
        let mut command = Command::new("pebble");
        command.args(["-config", &at("config.json"), "-dnsserver", &self.dns]);
        command.env("PEBBLE_VA_NOSLEEP", "1").stdout(Stdio::null()).kill_on_drop(true);
        let process = command.spawn().expect("pebble starts");
        (process, self.root().await)
    }

    fn client(&self) -> Client {
        let own = Certificate::from_pem(&std::fs::read(self.ca_file()).unwrap()).unwrap();
        super::client::builder().tls_certs_only([own]).user_agent("test").build().unwrap()
    }

    /// Lets the server advise to renew a certificate at once.
    pub async fn advise_renewal(&self, certificate: &[u8]) {
        let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, certificate);
        let advice = json!({"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}});
        let body = json!({
            "Certificate": format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"),
            "ARIResponse": advice.to_string(),
        });
        let url = format!("https://localhost:{}/set-renewal-info/", self.ports.monitor);
        let status = self.client().post(url).json(&body).send().await.unwrap().status();
        assert!(status.is_success(), "{status}: this needs the version of Pebble in .ci/install.sh");
    }

    /// The root certificate of the certificates that the server issues.
    async fn root(&self) -> Certificate {
        let client = self.client();
        let url = format!("https://localhost:{}/roots/0", self.ports.monitor);
        eventually("pebble", || async {
            let answer = client.get(&url).send().await.ok()?.bytes().await.ok()?;
            Certificate::from_pem(&answer).ok()
        })
        .await
    }
}

/// Writes a certificate for localhost (`server.pem`), its key (`server.key`), and the certificate of its issuer
/// (`ca.pem`).
fn write_certificates(folder: &Path) {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    authority.distinguished_name.push(DnType::CommonName, "test");
    let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let root = authority.self_signed(&authority_key).unwrap();
    let server = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let server = server.signed_by(&key, &Issuer::from_params(&authority, &authority_key)).unwrap();
    std::fs::write(folder.join("ca.pem"), root.pem()).unwrap();
    std::fs::write(folder.join("server.pem"), server.pem()).unwrap();
    std::fs::write(folder.join("server.key"), key.serialize_pem()).unwrap();
}

/// Starts a DNS server, and returns its address. Pebble asks over UDP or TCP, depending on its version.
async fn start_dns() -> String {
    for _ in 0..100 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        if let Ok(socket) = UdpSocket::bind(address).await {
            tokio::spawn(serve_dns_over_tcp(listener));
            tokio::spawn(serve_dns_over_udp(socket));
            return address.to_string();
        }
    }
    panic!("no port is free for both TCP and UDP");
}

async fn serve_dns_over_udp(socket: UdpSocket) {
    let mut question = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut question).await {
        if let Some(answer) = answer_to(&question[..length]) {
            let _ = socket.send_to(&answer, client).await;
        }
    }
}

async fn serve_dns_over_tcp(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            // Each message is preceded by its length.
            while let Ok(length) = stream.read_u16().await {
                let mut question = vec![0; length.into()];
                stream.read_exact(&mut question).await?;
                let Some(answer) = answer_to(&question) else { break };
                stream.write_u16(answer.len() as u16).await?;
                stream.write_all(&answer).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

/// Answers requests for an IPv4 address with 127.0.0.1, and all others with an empty answer.
fn answer_to(question: &[u8]) -> Option<Vec<u8>> {
    const HEADER: usize = 12;
    const IPV4: [u8; 2] = [0, 1];
    /// A DNS record with the address 127.0.0.1. Its name is a reference to the name in the question.
    const ADDRESS: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1];
    let name_end = question.get(HEADER..)?.iter().position(|byte| *byte == 0)?;
    let kind_at = HEADER + name_end + 1;
    let mut answer = question.get(..kind_at + 4)?.to_vec();
    let is_ipv4 = answer[kind_at..kind_at + 2] == IPV4;
    // Write the flags and the numbers of records into the header of the answer.
    answer[2..HEADER].copy_from_slice(&[0x81, 0x80, 0, 1, 0, u8::from(is_ipv4), 0, 0, 0, 0]);
    if is_ipv4 {
        answer.extend(ADDRESS);
    }
    Some(answer)
}
