//! Reads CPU times and memory sizes from the kernel, and describes the machine.

use anyhow::Context as _;
use rustix::{
    param::{clock_ticks_per_second, page_size},
    thread::{CpuSet, sched_setaffinity},
    time::{ClockId, clock_gettime},
};
use std::{fs, time::Duration};

/// The position of a process's own CPU time in `/proc/PID/stat`, after its name.
const OWN_FIELD: usize = 11;
/// The position of the CPU time of its children.
const CHILDREN_FIELD: usize = 13;

/// The CPU time of all threads of this process, user and system.
pub fn own_process_cpu() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

/// CPU time of the calling thread.
pub fn thread_cpu() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}

fn read_clock(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).expect("CPU time is never negative")
}

/// Returns the CPU time (user and system) of all threads of another process, with a resolution of
/// 10 ms.
pub fn read_process_cpu(process: u32) -> anyhow::Result<Duration> {
    let path = format!("/proc/{process}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let ticks = parse_ticks(&stat, OWN_FIELD).with_context(|| format!("{path} has no CPU time"))?;
    Ok(ticks_to_duration(ticks))
}

/// Returns the resident memory of another process, in bytes.
pub fn read_process_memory(process: u32) -> anyhow::Result<u64> {
    let path = format!("/proc/{process}/statm");
    let sizes = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let pages = sizes.split_whitespace().nth(1);
    let pages: u64 = pages.with_context(|| format!("{path} has no resident size"))?.parse()?;
    Ok(pages * page_size() as u64)
}

/// The bytes that a process has read from devices, and those that it has written or will write to them.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProcessIo {
    pub read: u64,
    pub written: u64,
}

pub fn read_process_io(process: u32) -> anyhow::Result<ProcessIo> {
    let path = format!("/proc/{process}/io");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let find = |name| {
        let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        count.with_context(|| format!("{path} lacks {name}"))
    };
    Ok(ProcessIo { read: find("read_bytes: ")?, written: find("write_bytes: ")? })
}

/// Returns the CPU time of all processes that this one has started and waited for.
pub fn finished_children_cpu() -> anyhow::Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat").context("read /proc/self/stat")?;
    let ticks = parse_ticks(&stat, CHILDREN_FIELD).context("/proc/self/stat has no CPU time")?;
    Ok(ticks_to_duration(ticks))
}

fn ticks_to_duration(ticks: u64) -> Duration {
    Duration::from_secs_f64(ticks as f64 / clock_ticks_per_second() as f64)
}

/// Parses the sum of user and system time from `/proc/PID/stat`, which begin at `field` after the
/// name of the process. The name is in parentheses, and may contain parentheses itself.
fn parse_ticks(stat: &str, field: usize) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(field);
    let user = times.next()?;
    let system = times.next()?;
    Some(user.parse::<u64>().ok()? + system.parse::<u64>().ok()?)
}

/// Restricts the calling thread, and the threads that it starts, to one core.
pub fn pin_to_core(core: usize) -> anyhow::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).context("restrict the thread to one core")
}

/// Returns one line that describes the machine and its load before the run.
pub fn describe() -> String {
    let read_file = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpuinfo = read_file("/proc/cpuinfo");
    let model = cpuinfo.lines().find(|line| line.starts_with("model name"));
    let model =
        model.and_then(|line| line.split_once(": ")).map_or("unknown CPU", |(_, name)| name);
    let kernel = read_file("/proc/sys/kernel/osrelease");
    let load = read_file("/proc/loadavg");
    let load: Vec<&str> = load.split_whitespace().take(1).collect();
    format!("{cores} cores, {model}, kernel {}, load {} at the start", kernel.trim(), load.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_for_any_process_name() {
        let stat = "4711 (a) b (c) S 1 4711 4711 0 -1 4194560 99 0 0 0 130 7 1 2 20 0 5";
        assert_eq!(parse_ticks(stat, OWN_FIELD), Some(137));
        assert_eq!(parse_ticks(stat, CHILDREN_FIELD), Some(3));
        assert_eq!(parse_ticks("4711 (a) S 1", OWN_FIELD), None);
        assert!(read_process_cpu(std::process::id()).is_ok());
    }
}
