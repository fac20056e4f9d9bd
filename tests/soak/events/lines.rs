//! Cuts and slows down the line of a peer.

use std::rc::Rc;
use std::time::Duration;

use pinfold_tests::wan::Line;

use crate::alerts::SERVICES;
use crate::attempts::SoakError;
use crate::cluster::Member;
use crate::network::USUAL_LINE;
use crate::probe::Probe;
use crate::world::World;

/// Long enough for the other peers to begin replacing the copies.
const OUTAGE: Duration = Duration::from_secs(30);
const SLOW_LINE: Line = Line::new(250, 5.0).with_buffer(500);
const SLOW_TIME: Duration = Duration::from_secs(30);

/// A peer keeps running, but no packet reaches or leaves it.
pub async fn cut(world: &World<'_>) -> Result<(), SoakError> {
    let victim = world.choose(&world.cluster.members())?;
    // To that peer, all others have failed.
    world.cluster.members().iter().for_each(|member| world.disturb(member, SERVICES));
    set_line(&victim, USUAL_LINE.down())?;
    tokio::time::sleep(OUTAGE).await;
    set_line(&victim, USUAL_LINE)
}

/// A file must get its copies while one peer is far away and slow. That justifies no alert.
pub async fn slow_down(world: &World<'_>) -> Result<(), SoakError> {
    let victim: Rc<Member> = world.choose(&world.cluster.unsteady())?;
    set_line(&victim, SLOW_LINE)?;
    tokio::time::sleep(SLOW_TIME).await;
    let probe = Probe::new(world, std::slice::from_ref(&victim)).await?;
    probe.check(world).await?;
    set_line(&victim, USUAL_LINE)?;
    probe.remove(world).await
}

fn set_line(member: &Member, line: Line) -> Result<(), SoakError> {
    member.host.as_ref().ok_or("the peers run on loopback")?.set_line(line);
    Ok(())
}
