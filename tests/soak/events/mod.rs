//! Simulates failures and maintenance, one event after the other. The cluster must recover from each event before the
//! next one begins.

mod access;
mod backup;
mod blocks;
mod clock;
mod customers;
mod damaged_backup;
mod disks;
mod failures;
mod lines;
mod machines;
mod mount;
mod privacy;
mod publishing;
mod storage;

use std::time::Duration;

use clap::ValueEnum;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::wan;

pub use self::storage::wait_for_nodes;
use crate::attempts::SoakError;
use crate::check;
use crate::new_peer::SMALL_DISK;
use crate::plan::Plan;
use crate::world::World;

/// Pause after each recovery. During this time, the cluster must not raise any false alerts.
const QUIET: Duration = Duration::from_secs(10);

/// All events, in the order in which they happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Event {
    FrozenLeader,
    Rollback,
    Crash,
    Damage,
    LineOutage,
    Tenants,
    Privacy,
    ClockJump,
    NewAddress,
    Outage,
    Removal,
    Loss,
    Snapshot,
    SlowLine,
    InterruptedUpload,
    AbsentMount,
    SeveralDisks,
    Replacement,
    Visitors,
    FullStorage,
    FullDisk,
    Collection,
    ZoneOutage,
    KuboRestart,
    NewAdministrator,
    NewCertificate,
    NewSecret,
    Restore,
    DamagedBackup,
    ContentRestore,
}

impl Event {
    const fn name(self) -> &'static str {
        match self {
            Event::FrozenLeader => "the leader freezes",
            Event::Crash => "a peer crashes",
            Event::Outage => "a peer is away until its pins have moved",
            Event::Replacement => "a new machine replaces a lost machine",
            Event::Removal => "a lost peer is removed, and another added",
            Event::NewAddress => "a machine gets another address",
            Event::Snapshot => "a machine is restored from a snapshot",
            Event::ZoneOutage => "a zone with two peers is away",
            Event::FullStorage => "content fills the storage of a peer",
            Event::FullDisk => "the disk of a peer is full",
            Event::KuboRestart => "the Kubo node restarts",
            Event::NewAdministrator => "the administrator and all tokens change",
            Event::NewCertificate => "the certificate of the API changes",
            Event::NewSecret => "the cluster secret changes",
            Event::Restore => "a backup of the pinset is restored",
            Event::ContentRestore => "a backup with content is restored",
            Event::Rollback => "a name is published and rolled back",
            Event::Damage => "a disk damages and deletes blocks",
            Event::Loss => "a pin is lost and uploaded again",
            Event::Collection => "one removal is undone and one is collected",
            Event::LineOutage => "the line of a peer is down",
            Event::SlowLine => "the line of a peer is slow",
            Event::Tenants => "tenants share and remove a file",
            Event::Privacy => "a file becomes private while a holder is down",
            Event::InterruptedUpload => "an upload is interrupted and continued",
            Event::ClockJump => "the clock of a peer jumps",
            Event::AbsentMount => "the data disk of a peer is not mounted",
            Event::SeveralDisks => "a second disk is added, pulled, lost and removed",
            Event::DamagedBackup => "a backup is damaged and repaired",
            Event::Visitors => "stock Kubo nodes pin and fetch",
        }
    }

    /// Returns why this event is impossible in this run, or `None` if it is possible.
    fn obstacle(self, plan: Plan) -> Option<String> {
        match self {
            Event::FullDisk => needs::missing(&SMALL_DISK).map(|missing| format!("this machine lacks {missing}")),
            Event::LineOutage | Event::SlowLine | Event::NewAddress => {
                needs::missing(&wan::NEEDS).map(|missing| format!("this machine lacks {missing}"))
            }
            Event::KuboRestart => (!plan.has_kubo_peer).then(|| "it needs --kubo-peer".to_owned()),
            Event::Privacy => plan.has_kubo_peer.then(|| "Kubo cannot keep content private".to_owned()),
            Event::Visitors => needs::missing(&[Need::Kubo]).map(|missing| format!("`{missing}` is not on the PATH")),
            Event::FrozenLeader
            | Event::Crash
            | Event::Outage
            | Event::Replacement
            | Event::Removal
            | Event::Snapshot
            | Event::ZoneOutage
            | Event::FullStorage
            | Event::NewAdministrator
            | Event::NewCertificate
            | Event::NewSecret
            | Event::Rollback
            | Event::Damage
            | Event::Loss
            | Event::Collection
            | Event::Tenants
            | Event::InterruptedUpload
            | Event::ClockJump
            | Event::AbsentMount
            | Event::SeveralDisks
            | Event::DamagedBackup
            | Event::ContentRestore
            | Event::Restore => None,
        }
    }

    /// Simulates the event. Returns when the cluster can begin to recover.
    async fn happen(self, world: &World<'_>) -> Result<(), SoakError> {
        match self {
            Event::FrozenLeader => failures::freeze_leader(world).await,
            Event::Crash => failures::crash(world).await,
            Event::Outage => failures::outage(world).await,
            Event::Replacement => machines::replace(world).await,
            Event::Removal => machines::remove_and_add(world).await,
            Event::NewAddress => machines::change_address(world).await,
            Event::Snapshot => machines::restore_snapshot(world).await,
            Event::ZoneOutage => machines::lose_zone(world).await,
            Event::FullStorage => storage::fill_with_content(world).await,
            Event::FullDisk => storage::fill_disk(world).await,
            Event::KuboRestart => failures::restart_kubo(world).await,
            Event::NewAdministrator => access::replace_administrator(world).await,
            Event::NewCertificate => access::replace_certificate(world).await,
            Event::NewSecret => access::replace_secret(world).await,
            Event::Restore => backup::restore_elsewhere(world).await,
            Event::ContentRestore => backup::restore_content(world).await,
            Event::Rollback => publishing::publish_and_roll_back(world).await,
            Event::Visitors => publishing::serve_kubo(world).await,
            Event::Damage => blocks::damage(world).await,
            Event::Loss => blocks::lose(world).await,
            Event::Collection => blocks::collect(world).await,
            Event::LineOutage => lines::cut(world).await,
            Event::SlowLine => lines::slow_down(world).await,
            Event::Tenants => customers::share_and_remove(world).await,
            Event::Privacy => privacy::hide_and_show(world).await,
            Event::InterruptedUpload => customers::interrupt_upload(world).await,
            Event::ClockJump => clock::jump(world).await,
            Event::AbsentMount => failures::unmount(world).await,
            Event::SeveralDisks => disks::come_and_go(world).await,
            Event::DamagedBackup => damaged_backup::damage_and_repair(world).await,
        }
    }
}

/// Simulates each event at least once. Repeats all events until the minimum duration is over and all pins have been
/// created. If `only` is not empty, other events are left out.
pub async fn run(world: &World<'_>, only: &[Event]) -> Result<(), SoakError> {
    let mut possible = Vec::new();
    for event in Event::value_variants().iter().copied().filter(|event| only.is_empty() || only.contains(event)) {
        match event.obstacle(world.plan) {
            Some(why) => world.report.leave_out(event.name(), why),
            None => possible.push(event),
        }
    }
    let is_over =
        || world.report.elapsed() >= world.plan.duration && world.report.pins_created.get() >= world.plan.pins;
    for (number, event) in possible.iter().cycle().enumerate() {
        if number >= possible.len() && is_over() {
            break;
        }
        world.report.begin_event(event.name());
        event.happen(world).await?;
        world.report.end_event();
        check::recovered(world).await?;
        if *event == Event::FullDisk {
            // Ignore messages about services that have ended, because consensus-svc exits when its disk is full.
            world.cluster.messages.take();
        } else {
            check::services(world)?;
        }
        world.report.recovered();
        tokio::time::sleep(QUIET).await;
        check::alerts(world).await?;
    }
    Ok(())
}
