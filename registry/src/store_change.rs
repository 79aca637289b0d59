//! Gives a region an object store, or another one. `docs/internals/history.md` describes the whole protocol.

use crate::{
    Registry,
    region::{ObjectStoreConfig, Region, RegionConfig},
};
use proto::{
    id::RegionId,
    reason::{ErrorReason, RequestError},
};
use serde::{Deserialize, Serialize};

/// A move of a region's history that is not finished yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreMove {
    /// The region still uses its old store.
    Copying { target: ObjectStoreConfig },
    /// The region uses its new store, and the old files wait for their last readers. The source is `None` if they are in
    /// the data directory of `atoll serve --single`.
    Switched { source: Option<ObjectStoreConfig>, at_millis: u64 },
    /// The region keeps its old store, and the unfinished copy has to be deleted.
    Cancelled { target: ObjectStoreConfig },
}

/// One step of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreChange {
    /// Uses this store at once. No files are copied or deleted, and an unfinished move is forgotten.
    Set(ObjectStoreConfig),
    /// The server of the present store has another address.
    SetEndpoint(Option<String>),
    /// Records the AWS region or Azure account that the region's nodes use already. Since format 7.
    RecordScope(String),
    BeginMove(ObjectStoreConfig),
    /// The target has all files, and the regional group accepts no further ones in the old store.
    Switch,
    Cancel,
    /// The store that the region has left no longer has its files.
    EndMove,
}

impl StoreMove {
    /// The URL of the store that has files of the region, although the region does not use it.
    pub fn other_url(&self) -> &str {
        match self {
            Self::Copying { target } | Self::Cancelled { target } => &target.url,
            Self::Switched { source, .. } => {
                source.as_ref().map_or("the data directory", |store| &store.url)
            }
        }
    }

    pub fn describe(&self) -> String {
        let url = self.other_url();
        match self {
            Self::Copying { .. } => format!("the history is being copied to {url}"),
            Self::Switched { .. } => {
                format!(
                    "the history has moved, and its old files in {url} are not deleted yet (normally, history.compact_every after the switch)"
                )
            }
            Self::Cancelled { .. } => format!(
                "a move of the history was cancelled, and its copy in {url} is not deleted yet"
            ),
        }
    }
}

impl ObjectStoreConfig {
    pub fn has_url(&self, url: &str) -> bool {
        self.url.trim_end_matches('/') == url.trim_end_matches('/')
    }

    /// Whether this is the store that an operator means, who may leave out the scope.
    pub fn is_meant_by(&self, wanted: &Self) -> bool {
        self.has_url(&wanted.url)
            && self.endpoint == wanted.endpoint
            && (wanted.scope.is_none() || self.scope == wanted.scope)
    }

    /// Equal URLs count as one folder, unless they are known to be in different Azure accounts.
    fn may_share_tables_with(&self, other: &Self) -> bool {
        let scopes = self.scope.as_ref().zip(other.scope.as_ref());
        self.has_url(&other.url)
            && !(self.url.starts_with("az:") && scopes.is_some_and(|(one, other)| one != other))
    }
}

impl RegionConfig {
    pub(crate) fn has_store_with_scope(&self) -> bool {
        self.objects.as_ref().is_some_and(|store| store.scope.is_some())
    }
}

impl StoreChange {
    pub(crate) const fn has_scope(&self) -> bool {
        match self {
            Self::Set(store) | Self::BeginMove(store) => store.scope.is_some(),
            Self::RecordScope(_) => true,
            Self::SetEndpoint(_) | Self::Switch | Self::Cancel | Self::EndMove => false,
        }
    }
}

impl Registry {
    /// Carries out a step, unless the region's store has changed since the caller has seen `store_epoch`.
    pub(super) fn change_store(
        &mut self,
        id: RegionId,
        store_epoch: u32,
        change: StoreChange,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let mut region = self.region_mut(id)?.clone();
        let outdated = || {
            let message =
                "the object store of the region has changed meanwhile; see `atoll history status`";
            RequestError::new(ErrorReason::RevisionChanged, message)
        };
        if region.store_epoch != store_epoch {
            return Err(outdated());
        }
        let summary = match (change, region.store_move.take()) {
            (StoreChange::Set(store), _) => {
                self.check_store_is_not_moving(id, Some(&store))?;
                region.use_store(store)
            }
            (StoreChange::SetEndpoint(endpoint), mut store_move) => {
                let present = region.settings.objects.take().ok_or_else(outdated)?;
                if let Some(
                    StoreMove::Switched { source: Some(other), .. }
                    | StoreMove::Cancelled { target: other },
                ) = &mut store_move
                    && other.endpoint == present.endpoint
                {
                    other.endpoint.clone_from(&endpoint);
                }
                region.store_move = store_move;
                region.use_store(ObjectStoreConfig { endpoint, ..present })
            }
            // The store stays the same, so the epoch does too.
            (StoreChange::RecordScope(scope), store_move) => {
                region.store_move = store_move;
                let store = region.settings.objects.as_mut().ok_or_else(outdated)?;
                let scope = store.scope.get_or_insert(scope);
                format!("the object store {} is in {scope}", store.url)
            }
            (StoreChange::BeginMove(target), None) => {
                self.check_can_move(&region, &target)?;
                let summary = format!("copy the history to {}", target.url);
                region.store_move = Some(StoreMove::Copying { target });
                summary
            }
            (StoreChange::Switch, Some(StoreMove::Copying { target })) => {
                region.store_move =
                    Some(StoreMove::Switched { source: region.settings.objects.take(), at_millis });
                region.use_store(target)
            }
            (StoreChange::Cancel, Some(StoreMove::Copying { target })) => {
                // The regional group may have closed the present epoch already.
                region.store_epoch += 1;
                let summary = format!("cancel the move of the history to {}", target.url);
                region.store_move = Some(StoreMove::Cancelled { target });
                summary
            }
            (
                StoreChange::EndMove,
                Some(ended @ (StoreMove::Switched { .. } | StoreMove::Cancelled { .. })),
            ) => {
                format!("the history is no longer in {}", ended.other_url())
            }
            _ => return Err(outdated()),
        };
        let summary = format!("region {}: {summary}", region.settings.name);
        *self.region_mut(id)? = region;
        Ok(vec![summary])
    }

    /// Regions with one URL share their tables. A move copies whole tables, and can neither split nor merge them.
    pub fn check_can_move(
        &self,
        region: &Region,
        target: &ObjectStoreConfig,
    ) -> Result<(), RequestError> {
        self.check_store_is_not_moving(region.id, Some(target))?;
        for other in
            self.regions.values().filter(|other| other.id != region.id && other.may_have_tables())
        {
            let Some(store) = &other.settings.objects else {
                continue;
            };
            let url = &store.url;
            let name = &other.settings.name;
            if target.may_share_tables_with(store) {
                return Err(refuse(format!(
                    "region {name} has its history in {url}; choose another bucket or path"
                )));
            }
            if region
                .settings
                .objects
                .as_ref()
                .is_some_and(|source| source.may_share_tables_with(store))
            {
                return Err(refuse(format!(
                    "region {name} shares the tables in {url}, and Atoll cannot move shared tables; keep this store, or \
                     restore a backup into a cluster that has the new one"
                )));
            }
        }
        Ok(())
    }

    /// No region may begin to share a folder that another region is copying or deleting.
    pub(super) fn check_store_is_not_moving(
        &self,
        region: RegionId,
        store: Option<&ObjectStoreConfig>,
    ) -> Result<(), RequestError> {
        for other in self.regions.values().filter(|other| other.id != region) {
            if let (Some(store), Some(store_move)) = (store, &other.store_move)
                && (store.has_url(store_move.other_url())
                    || other
                        .settings
                        .objects
                        .as_ref()
                        .is_some_and(|present| store.has_url(&present.url)))
            {
                return Err(refuse(format!(
                    "region {} is moving its history into or out of {}; choose another bucket or path",
                    other.settings.name, store.url
                )));
            }
        }
        Ok(())
    }
}

impl Region {
    /// A region that only a restored backup has named never ran in this cluster.
    const fn may_have_tables(&self) -> bool {
        self.state.holds_data() || self.group.is_some()
    }

    fn use_store(&mut self, store: ObjectStoreConfig) -> String {
        let summary = format!("use the object store {}", store.url);
        self.settings.objects = Some(store);
        self.store_epoch += 1;
        summary
    }
}

fn refuse(message: String) -> RequestError {
    RequestError::new(ErrorReason::InvalidRequest, message)
}
