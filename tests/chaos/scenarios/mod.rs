//! One file per kind of fault.

mod catching_up;
mod cluster;
mod crash_commands;
mod crash_points;
mod damage;
mod disk_errors;
mod disk_refuses;
mod disk_stalls;
mod distance;
mod double_start;
mod lost_data;
mod machines;
mod membership;
mod nemesis;
mod partition;
mod permissions;
mod power;
mod replaced;
mod second_opener;
mod slow_links;

/// Exit code of consensus-svc after a disk error.
pub const EXIT_DISK: i32 = 74;
/// Exit code of consensus-svc if another process uses its folder or one of its databases.
pub const EXIT_LOCKED: i32 = 75;
/// Exit code of consensus-svc if its configuration or data is unusable.
pub const EXIT_REFUSED: i32 = 78;
