//! Finds out how much memory this process may use: the lowest limit of its control group (cgroup) and
//! of the groups above it, or else the memory of the machine.
//!
//! The crate `sysinfo` finds no limit at all if one of these groups lacks the memory controller, so a
//! node would plan with more memory than a parent group allows.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The memory that is assumed on a system without `/proc`.
const ASSUMED_BYTES: u64 = 8 << 30;

/// The memory that this process may use, in bytes.
pub fn detect_memory_limit() -> u64 {
    find_limit(&|path| fs::read_to_string(path).ok()).unwrap_or(ASSUMED_BYTES)
}

/// Returns the text of a file, if it can be read.
type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn find_limit(read: ReadFile<'_>) -> Option<u64> {
    let read_text = |path: &str| read(Path::new(path)).unwrap_or_default();
    let groups = read_text("/proc/self/cgroup");
    let mounts = read_text("/proc/self/mountinfo");
    let files = mounts.lines().filter_map(|mount| list_limit_files(mount, &groups));
    // Without a limit, version 2 has the text `max`, and version 1 a very large number.
    files
        .flatten()
        .filter_map(|file| read(&file)?.trim().parse().ok())
        .chain(parse_machine_memory(&read_text("/proc/meminfo")))
        .min()
}

/// If a line of `mountinfo` describes control groups that limit memory, returns the files with the
/// limits of this process's group and of those above it.
fn list_limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (location, file_system) = mount.split_once(" - ")?;
    let mut location = location.split(' ').skip(3);
    let root = location.next()?;
    let mount_point = Path::new(location.next()?);
    let mut file_system = file_system.split(' ');
    let kind = file_system.next()?;
    let options = file_system.nth(1)?;
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let (controller, file) = match kind {
        "cgroup2" => ("", "memory.max"),
        "cgroup" if has(options, "memory") => ("memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(Path::new(group))
    })?;
    // A container sees only its own part of the hierarchy.
    let group = group.strip_prefix(root).ok()?;
    let files = group.ancestors().map(|group| mount_point.join(group).join(file));
    Some(files.collect())
}

fn parse_machine_memory(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:       16 kB\nMemFree: 1 kB\n");
    const VERSION_2: (&str, &str) = (
        "/proc/self/mountinfo",
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
         30 22 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
    );

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        find_limit(&|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_parents_counts() {
        let limit = |parent, own| {
            limit_with(&[
                MACHINE,
                VERSION_2,
                ("/proc/self/cgroup", "0::/system.slice/atoll.service\n"),
                ("/sys/fs/cgroup/system.slice/memory.max", parent),
                ("/sys/fs/cgroup/system.slice/atoll.service/memory.max", own),
            ])
        };
        assert_eq!(limit("max\n", "4096\n"), Some(4_096));
        assert_eq!(limit("2048\n", "4096\n"), Some(2_048));
        assert_eq!(limit("max\n", "max\n"), Some(16_384));
        assert_eq!(limit("max\n", "99999\n"), Some(16_384));
    }

    #[test]
    fn limit_of_the_parent_counts_if_the_group_lacks_the_memory_controller() {
        let group = ("/proc/self/cgroup", "0::/batch/job\n");
        let parent = ("/sys/fs/cgroup/batch/memory.max", "2048\n");
        assert_eq!(limit_with(&[MACHINE, VERSION_2, group, parent]), Some(2_048));
    }

    #[test]
    fn container_finds_its_limit_at_the_mount_point_in_both_versions() {
        let version_2 = [
            MACHINE,
            VERSION_2,
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "4096\n"),
        ];
        assert_eq!(limit_with(&version_2), Some(4_096));
        let version_1 = |limit| {
            let mounts = "40 36 0:35 /docker/a1 /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n\
                          41 36 0:36 /docker/a1 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
            limit_with(&[
                MACHINE,
                ("/proc/self/mountinfo", mounts),
                ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/a1\n0::/\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", limit),
            ])
        };
        assert_eq!(version_1("8192\n"), Some(8_192));
        assert_eq!(version_1("9223372036854771712\n"), Some(16_384));
    }

    #[test]
    fn machine_counts_without_control_groups() {
        assert_eq!(limit_with(&[MACHINE]), Some(16_384));
        assert_eq!(limit_with(&[]), None);
    }
}
