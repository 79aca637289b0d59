//! Fault schedules: crashes, partitions, pauses and lost disks with their times, drawn from a seed.
//!
//! A schedule is data that can be printed and parsed. The simulation and the test harness for real
//! processes both inject its faults. The budget of a schedule limits how many faults are active at
//! once, because acknowledged writes could be lost beyond it, and the checker could not require
//! them any more. At the end of a schedule all faults are healed.

mod generator;
mod schedule;

pub use generator::{FaultBudget, PowerLoss, generate};
pub use schedule::{FaultSchedule, Host, HostFault, ParseScheduleError, ScheduledFault};
