//! The command `ctl recover [cid]`.

use pinfold_proto::api::{RecoverAllRequest, RecoverRequest};

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::named::PinArg;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Recover {
    /// CID whose failed operation to retry. If omitted, all failed operations are retried
    pub cid: Option<PinArg>,
    /// Retry only on the contacted peer
    #[arg(long)]
    pub local: bool,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Recover) -> Outcome {
    let local = arguments.local;
    if let Some(cid) = arguments.cid {
        let request = RecoverRequest { cid: cid.to_change(client).await?.cid.to_bytes(), local };
        return output::print_status(encoding, &client.pins().recover(request).await?.into_inner());
    }
    let mut stream = client.pins().recover_all(RecoverAllRequest { local }).await?.into_inner();
    let mut list = output::Statuses::new(encoding);
    while let Some(chunk) = stream.message().await? {
        chunk.items.iter().try_for_each(|item| list.add(item))?;
    }
    list.finish()
}
