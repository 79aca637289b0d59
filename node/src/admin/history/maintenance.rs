//! Tells `atoll history status` why the last maintenance of a region's tables has failed. Only the
//! region's leader knows that.

use super::{ArchiveReporter, Problem};
use crate::node::Node;
use async_trait::async_trait;
use futures::future::join_all;
use gateway::access::Caller;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    format::ClusterFormat,
    id::{NodeId, RegionId},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// Each training set asks for the status, so a leader that is away must not delay it for long.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks for the problem of the last maintenance in the callee's region.
#[derive(Serialize, Deserialize)]
pub struct ReportMaintenance {
    /// Whether a node of that region has passed the call on to its leader.
    is_forwarded: bool,
}

impl Call for ReportMaintenance {
    const NUMBER: u8 = 98;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Option<String>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportMaintenance> for ArchiveReporter {
    async fn call(
        &self,
        _: NodeId,
        request: ReportMaintenance,
    ) -> Result<Option<String>, PeerHandlerError> {
        let node = self.0.upgrade().ok_or_else(|| PeerHandlerError("it is stopping".into()))?;
        Ok(node.report_maintenance(&request).await)
    }
}

impl Node {
    /// Returns the problems by the names of their regions, as far as the caller may read them.
    pub(super) async fn list_maintenance_problems(
        &self,
        caller: &Caller,
    ) -> BTreeMap<String, String> {
        let catalog = self.global.catalog();
        if catalog.registry().format < ClusterFormat::SAFE_DEFAULTS {
            return BTreeMap::new();
        }
        let mut regions: Vec<_> = catalog.registry().regions.values().collect();
        regions.retain(|region| !region.state.is_lost_or_removed());
        let calls: Vec<_> =
            regions.iter().map(|region| self.fetch_maintenance_problem(region.id)).collect();
        let answers = join_all(calls).await;
        let mut problems = BTreeMap::new();
        for (region, text) in regions.into_iter().zip(answers) {
            let problem = Problem::of_any_project(text.unwrap_or_default());
            problems
                .insert(region.settings.name.to_string(), problem.describe_to(caller).to_owned());
        }
        problems
    }

    async fn fetch_maintenance_problem(&self, region: RegionId) -> Option<String> {
        let request = ReportMaintenance { is_forwarded: false };
        if region == self.region.id() {
            return self.report_maintenance(&request).await;
        }
        self.call_region(region, &request, TIMEOUT).await?
    }

    async fn report_maintenance(&self, request: &ReportMaintenance) -> Option<String> {
        let leader = self.regional.status().leader?;
        if leader == self.region.node_id() {
            let history = self.history.current()?;
            return history.maintenance_problem.borrow().clone();
        }
        if request.is_forwarded {
            return None;
        }
        self.mesh.call(leader, &ReportMaintenance { is_forwarded: true }, TIMEOUT).await.ok()?
    }
}
