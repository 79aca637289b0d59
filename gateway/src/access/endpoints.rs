//! The access that each gRPC method requires of its callers. A method that is missing here is
//! refused. The build fails if the protobuf schema has a method that is missing, so none can be
//! forgotten.

use super::{Caller, Permission};
use AccessRequirement::{InCluster, InProject, Open, Token};
use Permission::{Administer, Define, Propose, Read, See, Write};
use datapath::{admission::EndpointLoad, api_method::ApiMethod, error::ApiError};
use std::fmt;

/// The access that an endpoint requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessRequirement {
    /// No token. Such an endpoint reveals only that the process is alive and how to call it.
    Open,
    /// Any valid token.
    Token,
    /// The permission in the project that the request names. The handler checks it again once it
    /// has parsed the request.
    InProject(Permission),
    /// The permission in the whole cluster.
    InCluster(Permission),
}

/// Whether calls of an endpoint go to the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditLogging {
    /// The call is not recorded.
    Skip,
    /// The call is recorded, because it changes the cluster or hands out its history.
    Record,
}

/// A gRPC method or an HTTP route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// The HTTP method; always `POST` for gRPC.
    pub method: &'static str,
    pub path: &'static str,
    /// The access that it requires.
    pub requirement: AccessRequirement,
    /// Whether its calls go to the audit log.
    pub audit_logging: AuditLogging,
    /// How admission control treats its calls.
    pub load: EndpointLoad,
}

impl Endpoint {
    /// The method that the endpoint belongs to, over gRPC or HTTP.
    pub(crate) fn api_method(&self) -> ApiMethod {
        match self.load {
            EndpointLoad::Lookup => ApiMethod::Lookup,
            EndpointLoad::Write if self.path.to_ascii_lowercase().ends_with("/delete") => {
                ApiMethod::Delete
            }
            EndpointLoad::Write | EndpointLoad::WriteStream => ApiMethod::Write,
            EndpointLoad::Unrestricted | EndpointLoad::Scan => ApiMethod::Other,
        }
    }
}

impl Endpoint {
    /// Returns the endpoint with another load.
    #[must_use]
    pub const fn with_load(self, load: EndpointLoad) -> Self {
        Self { load, ..self }
    }
}

impl AccessRequirement {
    /// Fails if the caller lacks the permission. Without the request, the project is unknown: for
    /// `InProject`, the permission in any project is enough.
    pub fn check(self, caller: &Caller) -> Result<(), ApiError> {
        match self {
            Self::Open | Self::Token => Ok(()),
            Self::InProject(permission) => caller.require_in_any_project(permission),
            Self::InCluster(permission) => caller.require_in_cluster(permission),
        }
    }
}

/// The sentence about access in the API description.
impl fmt::Display for AccessRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open => f.write_str("Needs no token."),
            Self::Token => f.write_str("Needs any valid token."),
            Self::InProject(permission) => {
                write!(f, "Needs {} in the project.", permission.roles())
            }
            Self::InCluster(permission) => {
                write!(f, "Needs {} in the whole cluster.", permission.roles())
            }
        }
    }
}

const fn grpc_endpoint(path: &'static str, requirement: AccessRequirement) -> Endpoint {
    Endpoint {
        method: "POST",
        path,
        requirement,
        audit_logging: AuditLogging::Skip,
        load: EndpointLoad::Unrestricted,
    }
}

const fn audited_grpc_endpoint(path: &'static str, requirement: AccessRequirement) -> Endpoint {
    Endpoint { audit_logging: AuditLogging::Record, ..grpc_endpoint(path, requirement) }
}

const ENDPOINTS: &[Endpoint] = &[
    grpc_endpoint("/atoll.v1.FeatureService/Lookup", InProject(Read))
        .with_load(EndpointLoad::Lookup),
    grpc_endpoint("/atoll.v1.FeatureService/Write", InProject(Write))
        .with_load(EndpointLoad::Write),
    grpc_endpoint("/atoll.v1.FeatureService/WriteStream", InProject(Write))
        .with_load(EndpointLoad::WriteStream),
    grpc_endpoint("/atoll.v1.FeatureService/Delete", InProject(Write))
        .with_load(EndpointLoad::Write),
    audited_grpc_endpoint("/atoll.v1.FeatureService/Erase", InProject(Administer))
        .with_load(EndpointLoad::Write),
    grpc_endpoint("/atoll.v1.FeatureService/Scan", InProject(Read)).with_load(EndpointLoad::Scan),
    grpc_endpoint("/atoll.v1.RegistryService/Plan", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.RegistryService/Apply", InProject(Define)),
    grpc_endpoint("/atoll.v1.RegistryService/Get", InProject(See)),
    // Without a project name, it lists the projects that the caller may see.
    grpc_endpoint("/atoll.v1.RegistryService/List", InProject(See)),
    grpc_endpoint("/atoll.v1.RegistryService/Watch", Token),
    // Without a project name, it needs the permission in the whole cluster.
    grpc_endpoint("/atoll.v1.RegistryService/History", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.RegistryService/Rollback", InCluster(Define)),
    grpc_endpoint("/atoll.v1.RegistryService/PlanRollback", InCluster(See)),
    grpc_endpoint("/atoll.v1.RegistryService/GetCluster", Token),
    grpc_endpoint("/atoll.v1.AdminService/Status", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/Shards", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/ListRegions", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/Lag", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/ListWorkers", InCluster(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/Verify", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/Explain", InProject(Read)),
    audited_grpc_endpoint("/atoll.v1.AdminService/Recover", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/DrainNode", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RemoveNode", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/AddRegion", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/OperateRegion", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/SetObjectStore", InCluster(Administer)),
    // An administrator of a project manages the tokens of that project only.
    audited_grpc_endpoint("/atoll.v1.AdminService/CreateToken", InProject(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RevokeToken", InProject(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/ListTokens", InProject(Administer)),
    // A person needs it to get a token.
    grpc_endpoint("/atoll.v1.AdminService/ListIssuers", Open),
    grpc_endpoint("/atoll.v1.AdminService/DescribeAuthority", InCluster(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RotateAuthority", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/DescribeUpgrade", InCluster(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/FinalizeUpgrade", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/SetQuota", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/ListQuotas", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/AuditLog", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/DebugBundle", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/BackUpRegistry", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/BackUpPart", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RecordBackup", InCluster(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/BeginRestore", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/RestoreRows", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/ReportRestoreProgress", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/ListSources", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/OperateSource", InProject(Define)),
    // It shows records and changes nothing.
    grpc_endpoint("/atoll.v1.AdminService/PeekSource", InProject(Read)),
    grpc_endpoint("/atoll.v1.AdminService/HistoryStatus", InProject(See)),
    // Each training set may need it, and it changes no data.
    grpc_endpoint("/atoll.v1.AdminService/FlushHistory", InProject(Read)),
    audited_grpc_endpoint("/atoll.v1.AdminService/ShareHistoryTable", InProject(Read)),
    audited_grpc_endpoint("/atoll.v1.AdminService/SignHistoryFiles", InProject(Read)),
    audited_grpc_endpoint("/atoll.v1.AdminService/ReadHistoryFile", InProject(Read)),
    grpc_endpoint("/atoll.v1.AdminService/ErasureStatus", InProject(Administer)),
    audited_grpc_endpoint("/atoll.v1.AdminService/LiftErasure", InProject(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/DescribeTrainingSet", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/BeginReplacement", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/RenewReplacement", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/CompleteReplacement", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/CancelReplacement", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/UndoReplacement", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/BeginLoad", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/CompleteLoad", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/BeginBackfill", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/CompleteBackfill", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/ListBatchSources", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/FinishEmptyPeriod", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/ServePeriods", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/ListBuilds", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/PurgeView", InProject(Define)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RestoreViewFromHistory", InProject(Write)),
    // As in a restore of the cluster, the caller chooses the versions of the rows.
    grpc_endpoint("/atoll.v1.AdminService/RestoreViewRows", InCluster(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/ViewStats", InProject(Read)),
    grpc_endpoint("/atoll.v1.AdminService/ServiceStats", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/FeatureStatistics", InProject(Read)),
    // A training job registers its model, and needs no right to change definitions for that.
    audited_grpc_endpoint("/atoll.v1.AdminService/RegisterModel", InProject(Write)),
    audited_grpc_endpoint("/atoll.v1.AdminService/UnregisterModel", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/CheckManifest", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/ListModels", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/Drift", InProject(Read)),
    audited_grpc_endpoint("/atoll.v1.AdminService/RecordSkewReport", InProject(Write)),
    grpc_endpoint("/atoll.v1.AdminService/ListActivity", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/NodeLoad", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/ListReplacements", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/Search", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/CreateProposal", InProject(Propose)),
    grpc_endpoint("/atoll.v1.AdminService/ListProposals", InProject(See)),
    grpc_endpoint("/atoll.v1.AdminService/GetProposal", InProject(See)),
    audited_grpc_endpoint("/atoll.v1.AdminService/ApproveProposal", InProject(Define)),
    // A proposer may reject only its own.
    audited_grpc_endpoint("/atoll.v1.AdminService/RejectProposal", InProject(Propose)),
    audited_grpc_endpoint("/atoll.v1.AdminService/ManageProject", InProject(Administer)),
    grpc_endpoint("/atoll.v1.AdminService/Traffic", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/RegionHealth", InCluster(See)),
    grpc_endpoint("/atoll.v1.AdminService/FailureImpact", InCluster(See)),
    grpc_endpoint("/grpc.health.v1.Health/Check", Open),
    grpc_endpoint("/grpc.health.v1.Health/Watch", Open),
    grpc_endpoint("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Open),
    grpc_endpoint("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Open),
];

/// Returns all gRPC methods that a node serves.
pub const fn grpc_endpoints() -> &'static [Endpoint] {
    ENDPOINTS
}

/// Finds the gRPC method with this path.
pub(crate) fn find_endpoint(path: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.path == path)
}

// The build fails if a gRPC method has no access requirement.
const _: () = assert!(
    is_complete(),
    "a gRPC method is missing in ENDPOINTS: add it with the access that it requires"
);

const fn is_complete() -> bool {
    let mut method = 0;
    while method < wire::METHODS.len() {
        let mut index = 0;
        while index < ENDPOINTS.len() && !are_equal(ENDPOINTS[index].path, wire::METHODS[method]) {
            index += 1;
        }
        if index == ENDPOINTS.len() {
            return false;
        }
        method += 1;
    }
    true
}

const fn are_equal(left: &str, right: &str) -> bool {
    let left_bytes = left.as_bytes();
    let right_bytes = right.as_bytes();
    let mut index = 0;
    while index < left_bytes.len()
        && index < right_bytes.len()
        && left_bytes[index] == right_bytes[index]
    {
        index += 1;
    }
    index == left_bytes.len() && index == right_bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_grpc_method_is_listed_once() {
        let methods = wire::METHODS;
        assert!(methods.len() >= 17, "{methods:?}");
        for endpoint in ENDPOINTS {
            let duplicates = ENDPOINTS.iter().filter(|other| other.path == endpoint.path);
            assert_eq!(duplicates.count(), 1, "{}", endpoint.path);
            let is_atoll_method = endpoint.path.starts_with("/atoll.");
            let is_in_schema = methods.contains(&endpoint.path);
            assert_eq!(is_in_schema, is_atoll_method, "{}", endpoint.path);
        }
    }

    #[test]
    fn unknown_path_has_no_endpoint() {
        assert_eq!(find_endpoint("/atoll.v1.FeatureService/Lookup/"), None);
        assert_eq!(find_endpoint("/atoll.v1.FeatureService/lookup"), None);
    }
}
