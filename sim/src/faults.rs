//! The faults that the simulation and `chaos` inject, and their schedules: crashes, partitions,
//! pauses and lost disks with their times, drawn from a seed.
//!
//! [`HostFault`] and [`VolumeFaultKind`] name the faults. The simulation injects them into simulated
//! hosts, and `chaos` into real processes.

mod power_loss;
mod schedule;

pub use power_loss::PowerLoss;
pub use schedule::{FaultSchedule, Host, HostFault, ScheduledFault, VolumeFaultKind};
