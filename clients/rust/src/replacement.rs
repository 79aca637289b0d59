//! Replaces all rows of a view at one moment: begins, keeps the replacement alive while a job writes, and completes or
//! cancels it.

use crate::{
    calls::{CHANGE_DEADLINE, retry_for},
    gateway_client::{ClientError, GatewayClient},
};
use std::time::Duration;
use tokio::time::sleep;
use wire::v1;

/// If the process is killed, other writes to the view are refused for this long.
const LEASE_SECONDS: u32 = 60;
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// The gateway waits ten seconds for the other regions.
const COMPLETE_DEADLINE: Duration = Duration::from_secs(30);

/// A replacement in progress.
#[derive(Debug)]
pub struct Replacement<'a> {
    gateways: &'a GatewayClient,
    project: String,
    /// Stands for the view in the writes of the new rows.
    pub target: String,
}

impl<'a> Replacement<'a> {
    pub async fn begin(
        gateways: &'a GatewayClient,
        project: &str,
        view: &str,
    ) -> Result<Self, ClientError> {
        let request = v1::BeginReplacementRequest {
            project: project.into(),
            view: view.into(),
            lease_seconds: LEASE_SECONDS,
            ..Default::default()
        };
        let target = gateways.begin_replacement(request, CHANGE_DEADLINE).await?.target;
        Ok(Self { gateways, project: project.into(), target })
    }

    /// Renews the replacement until `job` ends. If it has expired nevertheless, the job's writes fail.
    pub async fn keep_alive<T>(&self, job: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                let request = v1::RenewReplacementRequest {
                    project: self.project.clone(),
                    target: self.target.clone(),
                };
                drop(self.gateways.renew_replacement(request, RENEW_INTERVAL).await);
            }
        };
        tokio::select! {
            result = job => result,
            never = renew => never,
        }
    }

    /// Switches to the new rows. It waits up to `timeout` until all regions have them.
    pub async fn complete(
        &self,
        allow_smaller: bool,
        timeout: Duration,
    ) -> Result<v1::CompleteReplacementResponse, ClientError> {
        let project = self.project.clone();
        let target = self.target.clone();
        let request =
            v1::CompleteReplacementRequest { project, target, allow_smaller, ..Default::default() };
        let complete = || self.gateways.complete_replacement(request.clone(), COMPLETE_DEADLINE);
        retry_for(timeout, complete).await
    }

    /// Drops the new rows, unless the replacement is complete. If that fails, it expires.
    pub async fn cancel(self) {
        let request = v1::CancelReplacementRequest { project: self.project, view: self.target };
        drop(self.gateways.cancel_replacement(request, CHANGE_DEADLINE).await);
    }
}
