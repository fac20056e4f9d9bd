//! Lets the clock of a peer jump.

use std::time::Duration;

use pinfold_tests::clock::shift;

use crate::attempts::SoakError;
use crate::command::ctl;
use crate::probe::Probe;
use crate::world::World;

/// More than the default retention of garbage.
const JUMP_SECONDS: i64 = 8 * 24 * 3600;
/// The time for which the clock is behind, and then ahead. It is much shorter than the retention of this cluster.
const WRONG_TIME: Duration = Duration::from_secs(10);

/// The clock is behind while a pin is removed, and ahead afterwards. The removal can still be undone, and the clients
/// notice if a pin expires early.
pub async fn jump(world: &World<'_>) -> Result<(), SoakError> {
    let mut candidates = world.cluster.members();
    candidates.retain(|member| member.kind.has_own_clock());
    let victim = world.choose(&candidates)?;
    let probe = Probe::new(world, std::slice::from_ref(&victim)).await?;

    shift(&victim.peer, -JUMP_SECONDS);
    tokio::time::sleep(WRONG_TIME).await;
    ctl(&world.cluster, &["pin", "rm", "--wait", &probe.cid]).await?;
    shift(&victim.peer, JUMP_SECONDS);
    tokio::time::sleep(WRONG_TIME).await;
    shift(&victim.peer, 0);

    ctl(&world.cluster, &["pin", "restore", &probe.cid]).await?;
    probe.check(world).await?;
    probe.remove(world).await
}
