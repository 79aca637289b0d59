//! Stores summaries in the node's data directory: by the hour for a week, and by the day for a month.
//!
//! A file is named `DAY.SUBJECT.PART`. The part is the first hour that the file covers, or `day`
//! once the day's hours are merged. Each file is replaced as a whole, and has a checksum.

use super::{Columns, Period, Periods, Subject, compress};
use std::{collections::BTreeMap, io, ops::RangeInclusive, sync::Arc};
use store::disk::{Disk, read_file, replace_file};

pub const RETAINED_DAYS: u64 = 30;
const DAYS_WITH_HOURS: u64 = 7;
/// The days take turns in this many folders, so that no folder is large and none must be deleted.
const FOLDERS: u64 = 32;
/// A day keeps as many bins as its hours had, but at least these, since quiet hours have few.
const MIN_BINS_OF_DAY: usize = 12;
const WHOLE_DAY: &str = "day";
/// The first byte of a file.
const VERSION: u8 = 1;

/// The summaries in one data directory.
pub struct SummaryFiles(pub Arc<dyn Disk>);

impl Subject {
    fn to_name(self) -> String {
        match self {
            Self::View { id, block } => format!("view-{}-{block}", id.0),
            Self::Service(id) => format!("service-{}", id.0),
        }
    }

    /// The file of a service is written each minute, so it is kept small. A view gets one sample
    /// an hour, and small files would waste most of their disk blocks.
    const fn hours_per_file(self) -> u64 {
        match self {
            Self::View { .. } => 24,
            Self::Service(_) => 1,
        }
    }
}

fn folder_of(day: u64) -> String {
    format!("statistics/{}", day % FOLDERS)
}

impl SummaryFiles {
    /// Visits the periods that overlap some hours, oldest first.
    pub fn read(
        &self,
        subject: Subject,
        hours: RangeInclusive<u64>,
        mut visit: impl FnMut(u64, Period),
    ) -> io::Result<()> {
        let span = subject.hours_per_file();
        for day in hours.start() / 24..=hours.end() / 24 {
            let load = |part: &str| self.load(day, &format!("{day}.{}.{part}", subject.to_name()));
            if let Some(whole_day) = load(WHOLE_DAY)? {
                whole_day.0.into_iter().for_each(|(hour, period)| visit(hour, period));
                continue;
            }
            let first_hours = (24 * day..24 * day + 24).step_by(span as usize);
            for first in
                first_hours.filter(|first| first + span > *hours.start() && first <= hours.end())
            {
                let periods = load(&(first % 24).to_string())?.unwrap_or_default().0;
                for (hour, period) in periods.into_iter().filter(|(hour, _)| hours.contains(hour)) {
                    visit(hour, period);
                }
            }
        }
        Ok(())
    }

    /// Changes the summaries of one hour.
    pub fn update(
        &self,
        subject: Subject,
        hour: u64,
        change: impl FnOnce(&mut Columns),
    ) -> io::Result<()> {
        let day = hour / 24;
        let part = hour % 24 - hour % subject.hours_per_file();
        let name = format!("{day}.{}.{part}", subject.to_name());
        let mut periods = self.load(day, &name)?.unwrap_or_default();
        let columns = &mut periods.0.entry(hour).or_default().columns;
        change(columns);
        compress(columns, subject.stored_bins());
        self.store(day, &name, &periods)
    }

    /// Lists the files that [`Self::clean_up`] must merge or delete, by their day and subject.
    pub fn list_old(&self, today: u64) -> io::Result<BTreeMap<(u64, String), Vec<String>>> {
        let mut old = BTreeMap::<_, Vec<_>>::new();
        for folder in 0..FOLDERS {
            for name in self.0.list(&folder_of(folder))? {
                let [day, subject, part] = name.split('.').collect::<Vec<_>>()[..] else {
                    continue;
                };
                let Ok(day) = day.parse::<u64>() else { continue };
                let max_age = if part == WHOLE_DAY { RETAINED_DAYS } else { DAYS_WITH_HOURS };
                if today.saturating_sub(day) > max_age {
                    old.entry((day, subject.to_owned())).or_default().push(name);
                }
            }
        }
        Ok(old)
    }

    /// Deletes some files of one day and subject. A day that is still retained keeps their total.
    pub fn clean_up(
        &self,
        today: u64,
        day: u64,
        subject: &str,
        names: &[String],
    ) -> io::Result<()> {
        let whole_day = format!("{day}.{subject}.{WHOLE_DAY}");
        // If that file exists, an earlier attempt has ended before it had deleted all hours.
        if today.saturating_sub(day) <= RETAINED_DAYS && self.load(day, &whole_day)?.is_none() {
            let mut hours = Periods::default();
            // The other names belong to files whose writing was interrupted.
            for name in
                names.iter().filter(|name| name.ends_with(|last: char| last.is_ascii_digit()))
            {
                hours.0.append(&mut self.load(day, name)?.unwrap_or_default().0);
            }
            let summaries = hours.0.values().flat_map(|period| period.columns.values());
            let max_bins = summaries.map(|summary| summary.numbers.bins().len()).max().unwrap_or(0);
            let mut columns = hours.into_total();
            compress(&mut columns, max_bins.max(MIN_BINS_OF_DAY));
            let periods = Periods([(24 * day, Period { is_day: true, columns })].into());
            self.store(day, &whole_day, &periods)?;
        }
        names.iter().try_for_each(|name| self.0.delete(&format!("{}/{name}", folder_of(day))))
    }

    /// A damaged file counts as missing, so that the next summary replaces it.
    fn load(&self, day: u64, name: &str) -> io::Result<Option<Periods>> {
        let path = format!("{}/{name}", folder_of(day));
        let Some(bytes) = read_file(&*self.0, &path)? else { return Ok(None) };
        let periods = decode(&bytes);
        if periods.is_none() {
            tracing::warn!(
                path,
                "a file with statistics is damaged, so its summaries are left out"
            );
        }
        Ok(periods)
    }

    fn store(&self, day: u64, name: &str, periods: &Periods) -> io::Result<()> {
        let mut bytes = vec![VERSION];
        postcard::to_extend(periods, &mut bytes).map_err(io::Error::other)?;
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        self.0.create_dir(&folder_of(day))?;
        replace_file(&*self.0, &folder_of(day), name, &bytes)
    }
}

fn decode(bytes: &[u8]) -> Option<Periods> {
    let (content, checksum) = bytes.split_last_chunk()?;
    let is_intact = crc32fast::hash(content) == u32::from_le_bytes(*checksum);
    postcard::from_bytes(content.strip_prefix(&[VERSION]).filter(|_| is_intact)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{ServiceId, ViewId};
    use statistics::{Measure, Observation, Summary};
    use store::disk::RealDisk;

    const VIEW: Subject = Subject::View { id: ViewId(7), block: 0 };
    const SERVICE: Subject = Subject::Service(ServiceId(7));
    const FIRST_DAY: u64 = 20_000;

    fn open(folder: &tempfile::TempDir) -> SummaryFiles {
        SummaryFiles(Arc::new(RealDisk::open(folder.path()).unwrap()))
    }

    /// A sample of 1,000 different numbers and some nulls, which needs all bins.
    fn summarize(subject: Subject) -> Summary {
        let mut summary = Summary::new(Measure::Value);
        (0..1_000_u16).for_each(|number| summary.add(Observation::Number(number.into()), 1));
        summary.add(Observation::Null, 200);
        summary.numbers.compress(subject.stored_bins());
        summary
    }

    fn write_day(files: &SummaryFiles, subject: Subject, day: u64, column_count: usize) {
        let summary = summarize(subject);
        let columns = (0..column_count).map(|id| (id.to_string(), summary.clone()));
        for hour in 24 * day..24 * day + 24 {
            files.update(subject, hour, |stored| stored.extend(columns.clone())).unwrap();
        }
    }

    fn clean_up(files: &SummaryFiles, today: u64) {
        for ((day, subject), names) in files.list_old(today).unwrap() {
            files.clean_up(today, day, &subject, &names).unwrap();
        }
    }

    /// The first hour of each period, and its number of samples.
    fn list(files: &SummaryFiles, subject: Subject, hours: RangeInclusive<u64>) -> Vec<(u64, u64)> {
        let mut periods = Vec::new();
        let visit = |hour, period: Period| periods.push((hour, period.columns["0"].samples));
        files.read(subject, hours, visit).unwrap();
        periods
    }

    #[test]
    fn hours_become_a_day_after_a_week_and_are_deleted_after_a_month() {
        let folder = tempfile::tempdir().unwrap();
        let first = 24 * FIRST_DAY;
        for subject in [VIEW, SERVICE] {
            write_day(&open(&folder), subject, FIRST_DAY, 1);
            let files = open(&folder);
            clean_up(&files, FIRST_DAY + 7);
            let expected = [(first + 22, 1_001), (first + 23, 1_001)];
            assert_eq!(list(&files, subject, first + 22..=first + 30), expected);
            for age in [8, 30] {
                clean_up(&files, FIRST_DAY + age);
                assert_eq!(list(&files, subject, first + 22..=first + 30), [(first, 24_024)]);
                assert_eq!(files.0.list(&folder_of(FIRST_DAY)).unwrap().len(), 1);
            }
            clean_up(&files, FIRST_DAY + 31);
            assert!(files.0.list(&folder_of(FIRST_DAY)).unwrap().is_empty());
        }
    }

    #[test]
    fn damaged_file_is_left_out_and_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let files = open(&folder);
        let hour = 24 * FIRST_DAY;
        write_day(&files, SERVICE, FIRST_DAY, 1);
        let path = format!("{}/{FIRST_DAY}.service-7.0", folder_of(FIRST_DAY));
        files.0.open(&path).unwrap().write_at(20, b"damage").unwrap();
        assert_eq!(list(&files, SERVICE, hour..=hour + 1), [(hour + 1, 1_001)]);
        write_day(&files, SERVICE, FIRST_DAY, 1);
        assert_eq!(list(&files, SERVICE, hour..=hour).len(), 1);
    }

    #[test]
    fn month_of_25_000_features_takes_less_than_a_gigabyte() {
        let folder = tempfile::tempdir().unwrap();
        let files = open(&folder);
        let count_bytes = || {
            let folder = folder_of(FIRST_DAY);
            let size =
                |name| files.0.open(&format!("{folder}/{name}")).unwrap().size_bytes().unwrap();
            let names = files.0.list(&folder).unwrap().into_iter();
            names.map(|name| size(name).next_multiple_of(4_096)).sum::<u64>()
        };
        write_day(&files, VIEW, FIRST_DAY, 25);
        let with_hours = count_bytes();
        clean_up(&files, FIRST_DAY + DAYS_WITH_HOURS + 1);
        let month =
            (DAYS_WITH_HOURS + 1) * with_hours + (RETAINED_DAYS - DAYS_WITH_HOURS) * count_bytes();
        assert!(1_000 * month < 1_000_000_000, "each of 1,000 views takes {month} bytes");
    }
}
