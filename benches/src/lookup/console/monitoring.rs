//! Gives the large project the statistics that it would have after a month, and a model.
//!
//! All features have continuous values that are never null, which is the case that needs most space.

use super::{NARROW_FEATURES, NARROW_VIEWS, SERVICES, VIEWS_PER_SERVICE, WIDE_FEATURES};
use crate::{results::ResultRow, server_process::ServerProcess, smoke};
use anyhow::{Result, ensure};
use client::gateway_client::GatewayClient;
use node::{Subject, SummaryFiles};
use proto::id::{ServiceId, ViewId};
use statistics::{Measure, Observation, Summary};
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};
use store::disk::RealDisk;
use wire::v1;

const DAYS: u64 = 30;
const TIMEOUT: Duration = Duration::from_secs(180);

/// Writes the files into the data directory of one node, and returns how much space they take.
pub fn write_month_of_statistics(node: &ServerProcess) -> Result<Vec<ResultRow>> {
    let narrow_views = smoke::shorten(NARROW_VIEWS, 4);
    let wide_blocks = smoke::shorten(WIDE_FEATURES, 20).div_ceil(NARROW_FEATURES);
    let views = (1..=narrow_views).map(|id| format!("view-{id}-0"));
    let wide = (0..wide_blocks).map(|block| format!("view-{}-{block}", narrow_views + 1));
    let feature_ids: Vec<_> = (0..NARROW_FEATURES).map(|id| id.to_string()).collect();
    let view = Subject::View { id: ViewId(0), block: 0 };
    let view_bytes = write_copies(node, view, &feature_ids, views.chain(wide).collect())?;

    let columns = list_columns_of_first_service();
    let service = Subject::Service(ServiceId(0));
    let narrow_columns = &columns[..VIEWS_PER_SERVICE * NARROW_FEATURES];
    let others = (2..=smoke::shorten(SERVICES, 1)).map(|id| format!("service-{id}"));
    let service_bytes = write_copies(node, service, &columns, vec!["service-1".into()])?
        + write_copies(node, service, narrow_columns, others.collect())?;
    Ok(vec![
        ResultRow::new("a month of statistics of all views").rate(view_bytes as f64 / 1e6, "MB"),
        ResultRow::new("a month of statistics of all services")
            .rate(service_bytes as f64 / 1e6, "MB"),
    ])
}

/// Writes a month of one subject as a node would, and copies its files under some other subjects'
/// names, which is much faster than writing each. Returns the disk space of the copies.
fn write_copies(
    node: &ServerProcess,
    subject: Subject,
    columns: &[String],
    names: Vec<String>,
) -> Result<u64> {
    let folder = tempfile::tempdir()?;
    let files = SummaryFiles(Arc::new(RealDisk::open(folder.path())?));
    let last_hour = UNIX_EPOCH.elapsed()?.as_secs() / 3_600;
    for hour in last_hour - 24 * smoke::shorten(DAYS, 1)..=last_hour {
        let mut summary = summarize(hour);
        summary.numbers.compress(64);
        let summaries = columns.iter().map(|name| (name.clone(), summary.clone()));
        files.update(subject, hour, |stored| stored.extend(summaries))?;
    }
    let today = last_hour / 24;
    for ((day, subject), old) in files.list_old(today)? {
        files.clean_up(today, day, &subject, &old)?;
    }
    let target = node.process().file("data").join("statistics");
    copy_files(&folder.path().join("statistics"), &target, &names)
}

fn copy_files(source: &Path, target: &Path, subjects: &[String]) -> Result<u64> {
    let mut bytes = 0;
    for folder in fs::read_dir(source)? {
        let folder = folder?;
        let target = target.join(folder.file_name());
        fs::create_dir_all(&target)?;
        for file in fs::read_dir(folder.path())? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            let [day, _, part] = name.split('.').collect::<Vec<_>>()[..] else { continue };
            for subject in subjects {
                let copy = target.join(format!("{day}.{subject}.{part}"));
                fs::copy(file.path(), &copy)?;
                bytes += 512 * fs::metadata(copy)?.blocks();
            }
        }
    }
    Ok(bytes)
}

/// A sample of 1,000 different numbers, which differs a little from hour to hour.
fn summarize(hour: u64) -> Summary {
    let mut summary = Summary::new(Measure::Value);
    for number in 0..1_000_u16 {
        let offset = (hour % 97) as f32 / 97.0;
        summary.add(Observation::Number(f32::from(number) + offset), 1);
    }
    summary
}

fn list_columns_of_first_service() -> Vec<String> {
    let narrow = (0..VIEWS_PER_SERVICE).flat_map(|view| {
        (0..NARROW_FEATURES).map(move |feature| format!("view_{view}:clicks_{feature}"))
    });
    let wide =
        (0..smoke::shorten(WIDE_FEATURES, 20)).map(|feature| format!("wide:clicks_{feature}"));
    narrow.chain(wide).collect()
}

/// Registers two versions of a model, and waits until the service's owner has measured its drift.
pub async fn register_models(gateway: &ServerProcess) -> Result<()> {
    let client = GatewayClient::new(&[gateway.address().to_string().parse()?], None)?;
    let mut baseline = summarize(0);
    baseline.numbers.compress(10);
    let bins = baseline.numbers.bins().iter();
    let histogram: Vec<_> =
        bins.map(|bin| v1::SummaryBin { low: bin.low, high: bin.high, count: bin.count }).collect();
    for version in ["1", "2"] {
        let columns = list_columns_of_first_service().into_iter().map(|name| v1::BaselineColumn {
            name,
            measure: Measure::Value.as_str().into(),
            histogram: histogram.clone(),
            ..Default::default()
        });
        let request = v1::RegisterModelRequest {
            project: "large".into(),
            service: "model_0".into(),
            name: "ranker".into(),
            version: version.into(),
            columns: columns.collect(),
            plan: None,
        };
        client.register_model(request, TIMEOUT).await?;
    }
    let page = gateway.process().get("/console/projects/large/services/model_0")?;
    ensure!(page.contains(">stable<"), "the service's page does not use the written statistics");

    // That can take a minute, so a smoke test does not wait for it.
    let started = Instant::now();
    while !smoke::is_enabled() && !gateway.process().get("/console/")?.contains(">stable<") {
        ensure!(started.elapsed() < TIMEOUT, "the model's drift was never measured");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
