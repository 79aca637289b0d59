//! The faults that the simulation and `chaos` inject, and their schedules: crashes, partitions,
//! pauses and lost disks with their times, drawn from a seed.
//!
//! [`HostFault`] and [`VolumeFaultKind`] name the faults. The simulation injects them into simulated
//! hosts, and `chaos` into real processes.
//!
//! The budget of a schedule limits how many faults are active at once, because acknowledged writes
//! could be lost beyond it, and the checker could not require them any more. At the end of a
//! schedule all faults are healed.

mod generator;
mod schedule;

pub use generator::{FaultBudget, PowerLoss, generate};
pub use schedule::{FaultSchedule, Host, HostFault, ScheduledFault, VolumeFaultKind};
