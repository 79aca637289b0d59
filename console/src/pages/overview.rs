//! The overview: what needs attention, the views and services, the regions, and the traffic of this one.

mod diagram;
mod health;

use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{Page, PageResult, object_url},
    plot::LoadPlot,
    request::PageRequest,
};
use askama::Template;
use diagram::RegionDiagram;
use gateway::access::Permission;
use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};
use wire::v1;

/// The spans of the plots: their names in the address, and their seconds.
pub const SPANS: [(&str, u32); 3] = [("10m", 600), ("1h", 3_600), ("6h", 21_600)];
/// A region that is further behind another one needs attention. A healthy one is behind by about a second.
const LATE_MICROS: u64 = 5_000_000;
/// More of them would push the regions off the screen, so the others are shown on request.
const FIRST_NOTICES: usize = 4;
const MAX_NOTICES: usize = 200;

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage<'a> {
    status: &'a v1::StatusResponse,
    notices: &'a [Notice],
    hidden_notices: usize,
    activity: &'a v1::ListActivityResponse,
    views: Vec<&'a v1::ViewActivity>,
    services: Vec<&'a v1::ServiceActivity>,
    errors: LoadPlot,
    now: Now,
    regions: &'a v1::RegionHealthResponse,
    diagram: RegionDiagram<'a>,
    traffic: &'a v1::TrafficResponse,
    /// The last step.
    lookups: v1::TrafficSummary,
    writes: v1::TrafficSummary,
    rows_per_second: f64,
    /// The data of the plots, as `assets/plots.js` reads it.
    steps: String,
    span: &'a str,
}

/// Something that needs attention, and the page that says more.
struct Notice {
    tone: &'static str,
    text: String,
    link: &'static str,
    url: String,
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    if !request.can_in_cluster(Permission::See) {
        return Ok(Page::Redirect("/console/catalog".into()));
    }
    let client = &request.client;
    let shared = &request.console.shared_calls;
    let span_index = SPANS.iter().position(|(name, _)| *name == request.get("span")).unwrap_or(0);
    let (span, span_seconds) = SPANS[span_index];
    let (status, regions, traffic, workers, sources, proposals, activity, load) = tokio::try_join!(
        shared.status.get(client),
        shared.regions.get(client),
        shared.traffic[span_index].get_with(client, v1::TrafficRequest { seconds: span_seconds }),
        shared.workers.get(client),
        shared.sources.get(client),
        client.call(v1::ListProposalsRequest::default()),
        shared.activity.get(client),
        shared.load[span_index].get_with(client, v1::NodeLoadRequest { seconds: span_seconds }),
    )?;
    let mut notices: Vec<_> = find_late_regions(&regions).collect();
    notices.extend(list_warnings(&status, &workers, &sources));
    notices.extend(find_late_data(&status, &sources));
    notices.extend(health::list_notices(&activity));
    notices.sort_by_key(|notice| notice.tone != "bad");
    if let open @ 1.. =
        proposals.proposals.iter().filter(|proposal| proposal.state == "open").count()
    {
        let text = format!("{} waiting for a review", open.counted("proposal"));
        notices.push(Notice {
            tone: "info",
            text,
            link: "Review",
            url: "/console/proposals".into(),
        });
    }
    let last = traffic.steps.last().copied().unwrap_or_default();
    let shown = if request.get("notices") == "all" { MAX_NOTICES } else { FIRST_NOTICES };
    let page = OverviewPage {
        status: &status,
        notices: &notices[..notices.len().min(shown)],
        hidden_notices: notices.len().saturating_sub(shown),
        activity: &activity,
        views: health::select_views(&activity),
        services: health::select_services(&activity),
        errors: plot_errors(&load),
        now: request.now(),
        regions: &regions,
        diagram: RegionDiagram::new(&regions),
        traffic: &traffic,
        lookups: last.lookups.unwrap_or_default(),
        writes: last.writes.unwrap_or_default(),
        rows_per_second: last.rows_per_second,
        steps: format_steps(&traffic.steps),
        span,
    };
    Ok(Page::live("Overview", &page))
}

/// Adds up the failed calls of all nodes.
fn plot_errors(load: &v1::NodeLoadResponse) -> LoadPlot {
    let mut totals = BTreeMap::<i64, f64>::new();
    for step in load.nodes.iter().flat_map(|node| &node.steps) {
        *totals.entry(step.at_seconds).or_default() += step.errors_per_second;
    }
    LoadPlot::new(&totals.into_iter().collect::<Vec<_>>(), load.step_seconds)
}

fn find_late_regions(health: &v1::RegionHealthResponse) -> impl Iterator<Item = Notice> {
    health.regions.iter().filter(|region| !["lost", "evacuated"].contains(&region.state.as_str())).filter_map(|region| {
        let name = &region.name;
        let late = region.behind.iter().filter(|lag| lag_tone(lag) != "good").map(|lag| match lag.staleness_us {
            Some(micros) => format!("{} behind {}", micros.micros_as_duration(), lag.origin),
            None => format!("behind {} by an unknown time", lag.origin),
        });
        let late: Vec<_> = late.into_iter().collect();
        let (tone, text) = match (region.has_answered, late.is_empty()) {
            (false, _) => ("bad", format!("region {name} does not answer {}: check its nodes and the network; if it is down for long, see `atoll region evacuate`", health.region)),
            (true, false) => ("warn", format!("region {name} is {}: `atoll lag` there shows why", late.join(", and "))),
            (true, true) => return None,
        };
        Some(Notice { tone, text, link: "Impact", url: "/console/operations#impact".into() })
    })
}

fn list_warnings(
    status: &v1::StatusResponse,
    workers: &v1::ListWorkersResponse,
    sources: &v1::ListSourcesResponse,
) -> Vec<Notice> {
    // A stopped source gets a notice of its own, which links to its page.
    let has_own_notice = |text: &str| {
        let mut stopped = sources.sources.iter().filter(|source| source.state == "stopped");
        stopped.any(|source| {
            text.starts_with(&format!("source {}/{} has stopped", source.project, source.name))
        })
    };
    // The most severe warning comes first.
    let is_severe = status.shards_without_primary > 0;
    let warnings = status.warnings.iter().filter(|text| !has_own_notice(text)).enumerate().map(
        |(index, text)| Notice {
            tone: if index == 0 && is_severe { "bad" } else { "warn" },
            text: text.clone(),
            link: "Nodes",
            url: "/console/operations".into(),
        },
    );
    let is_reachable =
        |name: &&String| status.nodes.iter().any(|node| node.name == **name && node.reachable);
    let silent = workers.unreachable_nodes.iter().filter(is_reachable).map(|node| Notice {
        tone: "warn",
        text: format!("{node} did not answer within a second"),
        link: "Nodes",
        url: "/console/operations".into(),
    });
    let failed =
        workers.workers.iter().filter(|worker| worker.state == "failed").map(|worker| Notice {
            tone: "bad",
            text: format!(
                "the worker {} of {} has failed; restart the node",
                worker.name, worker.node
            ),
            link: "Workers",
            url: "/console/operations/workers".into(),
        });
    warnings.chain(silent).chain(failed).collect()
}

fn find_late_data(status: &v1::StatusResponse, sources: &v1::ListSourcesResponse) -> Vec<Notice> {
    let sources = sources.sources.iter().filter_map(|source| {
        let name = &source.name;
        let project = &source.project;
        let (tone, text) = match source.state.as_str() {
            "stopped" => ("bad", format!("source {name} has stopped; remove the cause that its page names, then run \
                 `atoll ingest resume {name} --project {project}`")),
            "paused" => ("warn", format!("source {name} is paused; `atoll ingest resume {name} --project {project}` continues it")),
            _ if source.problems.is_empty() => return None,
            _ => ("warn", format!("source {name} reports {}", source.problems.len().counted("problem"))),
        };
        Some(Notice { tone, text, link: "Source", url: object_url(project, "source", name) })
    });
    let late = status.freshness.iter().filter(|object| object.state == "late");
    sources.chain(late.map(describe_lateness)).collect()
}

fn describe_lateness(late: &v1::ViewFreshness) -> Notice {
    let (kind, link, writer) = if late.is_stream {
        ("stream", "Stream", "its producers")
    } else {
        ("view", "View", "the job that writes it")
    };
    let limit = late.freshness_seconds.as_duration();
    let problem = match late.age_seconds {
        Some(age) => {
            format!("its newest event is {} old, and should be at most {limit}", age.as_duration())
        }
        None => format!("it has had no event for more than {limit}"),
    };
    Notice {
        tone: "warn",
        text: format!("{kind} {} is late: {problem}; check {writer}", late.view),
        link,
        url: object_url(&late.project, kind, &late.view),
    }
}

fn lag_tone(lag: &v1::NodeStaleness) -> &'static str {
    match lag.staleness_us {
        Some(..LATE_MICROS) => "good",
        Some(_) => "warn",
        None => "neutral",
    }
}

fn format_lag(lag: &v1::NodeStaleness) -> String {
    lag.staleness_us.map_or_else(|| "unknown".into(), |micros| micros.micros_as_duration())
}

fn count_nodes(region: &v1::RegionReport) -> String {
    let running = region.nodes.iter().filter(|node| node.state != "unreachable").count();
    match region.nodes.len() {
        all if !region.has_answered => format!("? of {all}"),
        all => format!("{running} of {all}"),
    }
}

/// A gateway of a region that is most likely to answer.
fn find_gateway(region: &v1::RegionReport) -> Option<&str> {
    let gateways = region.nodes.iter().filter(|node| !node.http_address.is_empty());
    gateways.min_by_key(|node| node.state != "serving").map(|node| node.http_address.as_str())
}

/// A JSON list for each step: its time, then lookups, p50 and p99 in microseconds, the same of writes, and rows.
fn format_steps(steps: &[v1::TrafficStep]) -> String {
    let mut json = String::from("[");
    for (index, step) in steps.iter().enumerate() {
        let _ = write!(json, "{}[{}", if index == 0 { "" } else { "," }, step.at_seconds);
        for calls in [step.lookups.unwrap_or_default(), step.writes.unwrap_or_default()] {
            let _ = write!(json, ",{}", (calls.per_second * 100.0).round() / 100.0);
            for seconds in [calls.p50_seconds, calls.p99_seconds] {
                let _ = match seconds {
                    Some(seconds) => write!(json, ",{}", (seconds * 1e6) as u64),
                    None => write!(json, ",null"),
                };
            }
        }
        let _ = write!(json, ",{}]", (step.rows_per_second * 100.0).round() / 100.0);
    }
    json + "]"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_of_a_stream_without_events_leads_to_the_stream() {
        let notice = describe_lateness(&v1::ViewFreshness {
            project: "shop".into(),
            view: "orders".into(),
            freshness_seconds: 600.0,
            is_stream: true,
            ..Default::default()
        });
        assert!(notice.text.starts_with("stream orders is late: it has had no"), "{}", notice.text);
        assert_eq!(notice.url, "/console/projects/shop/streams/orders");
    }

    #[test]
    fn stopped_source_is_listed_once() {
        let warnings =
            ["clicks", "orders"].map(|name| format!("source shop/{name} has stopped, so"));
        let status = v1::StatusResponse { warnings: warnings.to_vec(), ..Default::default() };
        let mut sources = v1::ListSourcesResponse {
            sources: vec![v1::SourceStatus::default()],
            ..Default::default()
        };
        let source = &mut sources.sources[0];
        (source.project, source.name, source.state) =
            ("shop".into(), "clicks".into(), "stopped".into());
        let mut notices = list_warnings(&status, &v1::ListWorkersResponse::default(), &sources);
        notices.extend(find_late_data(&status, &sources));
        let links: Vec<_> =
            notices.iter().map(|notice| (notice.link, notice.text.contains("clicks"))).collect();
        assert_eq!(links, [("Nodes", false), ("Source", true)]);
    }
}
