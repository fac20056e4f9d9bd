//! Creates and lists many pins through the public gRPC API of a peer.

use std::collections::BTreeMap;
use std::ops::Range;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::pins_client::PinsClient;
use pinfold_proto::{api, types};
use pinfold_test_support::wait::eventually;
use tonic::Code;
use tonic::transport::Channel;

use crate::content;

/// Pins by CID.
pub type Pinset = BTreeMap<Vec<u8>, types::Pin>;

/// Returns all pins that this peer knows, or `None` if the request fails.
pub async fn list(mut client: PinsClient<Channel>) -> Option<Pinset> {
    let mut stream = client.list(api::ListRequest::default()).await.ok()?.into_inner();
    let mut pins = Pinset::new();
    while let Some(reply) = stream.message().await.ok()? {
        pins.extend(reply.pins.into_iter().map(|pin| (pin.cid.clone(), pin)));
    }
    Some(pins)
}

/// Returns a pin request with the name `<label> <number>`. The CID contains this name as its content.
pub fn request(label: &str, number: usize, factors: (i32, i32)) -> types::PinRequest {
    let name = format!("{label} {number}");
    let mut request =
        types::PinRequest::from(pinfold_common::model::pin::PinRequest::new(content::identity_cid(&name)));
    let options = request.options.get_or_insert_default();
    (options.replication_factor_min, options.replication_factor_max) = factors;
    options.name = name;
    request
}

/// Pins CIDs with the names `<label> <number>` and the default replication factors, and returns the CIDs.
pub async fn pin_range(client: PinsClient<Channel>, label: &str, numbers: Range<usize>) -> Vec<String> {
    let requests: Vec<_> = numbers.map(|number| request(label, number, (0, 0))).collect();
    let cids = requests.iter().map(|request| cid_from_bytes(&request.cid).expect("a CID").to_string()).collect();
    pin_all(client, requests).await;
    cids
}

/// Converts a pin request into the type that the public API uses.
pub fn to_public(request: types::PinRequest) -> api::PinRequest {
    pinfold_common::model::pin::PinRequest::try_from(request).expect("a valid request").into()
}

/// Pins all requests in one call, and panics unless every pin is accepted. If the call times out, as it may on a busy
/// machine, it is repeated with the same request key.
pub async fn pin_all(client: PinsClient<Channel>, requests: Vec<types::PinRequest>) {
    let requests: Vec<api::PinRequest> = requests.into_iter().map(to_public).collect();
    let request_key = Timestamp::now().unix_nanos().to_be_bytes().to_vec();
    let reply = eventually("an answer to a pin request", || {
        let (mut client, requests, request_key) = (client.clone(), requests.clone(), request_key.clone());
        async move {
            match client.pin_many(api::PinManyRequest { requests, request_key }).await {
                Ok(reply) => Some(reply),
                Err(status) if [Code::Cancelled, Code::DeadlineExceeded].contains(&status.code()) => None,
                Err(status) => panic!("{status}"),
            }
        }
    })
    .await;
    for result in reply.into_inner().results {
        assert!(matches!(result.result, Some(api::pin_many_reply::result::Result::Pin(_))), "{result:?}");
    }
}
