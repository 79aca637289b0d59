//! Shares the responses about the cluster among all open consoles.
//!
//! Each of these calls asks all nodes. Shared, they cost the same for one console as for a hundred.

use datapath::error::ApiError;
use gateway::local_client::LocalClient;
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};
use wire::{admin::AdminCall, v1};

/// A little less than the interval of live pages, so that each refresh of one console is new.
const MAX_AGE: Duration = Duration::from_millis(2_500);

#[derive(Default)]
pub struct SharedCalls {
    pub status: SharedCall<v1::StatusRequest>,
    pub regions: SharedCall<v1::RegionHealthRequest>,
    pub shards: SharedCall<v1::ShardsRequest>,
    pub workers: SharedCall<v1::ListWorkersRequest>,
    pub impacts: SharedCall<v1::FailureImpactRequest>,
    /// Only for callers who see all projects. Its messages may quote records, so no page shows them.
    pub sources: SharedCall<v1::ListSourcesRequest>,
    /// Only for callers who see all projects.
    pub activity: SharedCall<v1::ListActivityRequest>,
    /// One for each span of the plots.
    pub traffic: [SharedCall<v1::TrafficRequest>; 3],
    pub load: [SharedCall<v1::NodeLoadRequest>; 3],
}

/// The last response to a request that never changes. It must not depend on who asks.
pub struct SharedCall<C: AdminCall>(Mutex<Option<(Instant, Arc<C::Response>)>>);

impl<C: AdminCall> Default for SharedCall<C> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<C: AdminCall> SharedCall<C> {
    pub async fn get(&self, client: &LocalClient) -> Result<Arc<C::Response>, ApiError> {
        self.get_with(client, C::default()).await
    }

    pub async fn get_with(
        &self,
        client: &LocalClient,
        request: C,
    ) -> Result<Arc<C::Response>, ApiError> {
        client.check_access::<C>()?;
        let mut last = self.0.lock().await;
        if let Some((_, response)) = last.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(Arc::clone(response));
        }
        let response = Arc::new(client.call(request).await?);
        *last = Some((Instant::now(), Arc::clone(&response)));
        Ok(response)
    }
}
