//! The command `ctl peers digest`.

use pinfold_proto::api::DigestRequest;
use serde::Serialize;

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;

#[derive(Serialize)]
struct DigestJson {
    sha256: String,
    index: u64,
    lineage: u64,
    pins: u64,
}

pub async fn run(client: &Client, encoding: Encoding) -> Outcome {
    let reply = client.cluster().digest(DigestRequest {}).await?.into_inner();
    let sha256 = hex::encode(reply.sha256);
    match encoding {
        Encoding::Json => {
            let index = reply.index;
            let lineage = reply.lineage;
            let pins = reply.pins;
            output::print_json(&DigestJson { sha256, index, lineage, pins })
        }
        Encoding::Text => {
            output::print(&format!("{sha256} | {} at index {}\n", output::count(reply.pins, "pin"), reply.index))
        }
    }
}
