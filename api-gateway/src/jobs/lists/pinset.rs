//! Reads the whole pinset.

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::Result;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::{Pin, PinType};

use crate::auth::User;
use crate::operations::{ListRequest, Operations};

/// Streams the pins in CID order, including every change that has been acknowledged.
pub async fn pins(operations: &Operations) -> Result<BoxStream<'static, Result<Pin>>> {
    let request = ListRequest {
        after: Vec::new(),
        limit: 0,
        types: vec![PinType::Data.into()],
        consistency: Consistency::Linearizable,
    };
    let chunks = operations.list(&User::Anyone, request).await?;
    Ok(chunks.map_ok(|chunk| stream::iter(chunk.pins.into_iter().map(Ok))).try_flatten().boxed())
}
