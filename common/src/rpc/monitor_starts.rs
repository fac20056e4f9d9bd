//! Notices when the monitor of this peer has started again. It keeps metrics and reports only in memory.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use pinfold_proto::monitor::lifetime_client::LifetimeClient;
use pinfold_proto::monitor::{LifetimeCall, LifetimeReply};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

const OPEN_DEADLINE: Duration = Duration::from_secs(5);
/// Pause between attempts to reach the monitor.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Interval at which the monitor of an earlier release counts as started, because it cannot tell.
const BLIND_INTERVAL: Duration = Duration::from_secs(2);

/// Has an item whenever the caller must give the monitor everything again, also at first. It never ends.
pub fn monitor_starts(monitor: Channel) -> BoxStream<'static, ()> {
    let next = move |open: Option<Streaming<LifetimeReply>>| {
        let client = LifetimeClient::new(monitor.clone());
        async move {
            if let Some(mut open) = open {
                // The stream has no messages, and keep-alive pings limit this wait.
                let _ = open.message().await;
                sleep(RETRY_PAUSE).await;
            }
            Some(((), connect(client).await))
        }
    };
    stream::unfold(None, next).boxed()
}

async fn connect(mut client: LifetimeClient<Channel>) -> Option<Streaming<LifetimeReply>> {
    loop {
        match timeout(OPEN_DEADLINE, client.watch(LifetimeCall {})).await {
            Ok(Ok(open)) => return Some(open.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                sleep(BLIND_INTERVAL).await;
                return None;
            }
            Ok(Err(_)) | Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
