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
use std::{collections::BTreeMap, time::Duration};

/// New buckets on Google Cloud and Azure can restore a deleted object for this long.
const DEFAULT_SOFT_DELETE: Duration = Duration::from_hours(7 * 24);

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
    /// The same for all regions that share the tables, each of which has closed this epoch. Since format 7.
    SwitchShared(BTreeMap<RegionId, u32>),
    /// Also cancels the move in the regions that share the tables.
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

    /// Returns `None` for the data directory of `atoll serve --single`.
    const fn other_store(&self) -> Option<&ObjectStoreConfig> {
        match self {
            Self::Copying { target } | Self::Cancelled { target } => Some(target),
            Self::Switched { source, .. } => source.as_ref(),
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

    fn scheme(&self) -> &str {
        self.url.split_once(':').map_or("", |(scheme, _)| scheme)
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
    pub(crate) const fn needs_safe_defaults(&self) -> bool {
        match self {
            Self::Set(store) | Self::BeginMove(store) => store.scope.is_some(),
            Self::RecordScope(_) | Self::SwitchShared(_) => true,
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
                region.switch_store(target, at_millis)
            }
            (StoreChange::SwitchShared(closed), Some(StoreMove::Copying { target })) => {
                let stored = &self.regions[&id];
                if self.list_movers(stored) != Some(closed) {
                    return Err(outdated());
                }
                for sharer in self.list_sharer_ids(&region) {
                    let sharer = self.region_mut(sharer)?;
                    // Each region may reach the bucket through an endpoint of its own.
                    if let Some(StoreMove::Copying { target }) = sharer.store_move.take()
                        && sharer.state.holds_data()
                    {
                        sharer.switch_store(target, at_millis);
                    } else {
                        sharer.use_store(target.clone());
                    }
                }
                region.switch_store(target, at_millis)
            }
            (StoreChange::Cancel, Some(StoreMove::Copying { target })) => {
                for sharer in self.list_sharer_ids(&region) {
                    let sharer = self.region_mut(sharer)?;
                    if let Some(StoreMove::Copying { target }) = sharer.store_move.clone() {
                        sharer.cancel_move(target);
                    }
                }
                region.cancel_move(target)
            }
            (
                StoreChange::EndMove,
                Some(ended @ (StoreMove::Switched { .. } | StoreMove::Cancelled { .. })),
            ) => {
                if let Some(store) = ended.other_store()
                    && self.has_safe_defaults()
                {
                    region.emptied_stores.insert(store.scheme().to_owned(), at_millis);
                }
                format!("the history is no longer in {}", ended.other_url())
            }
            _ => return Err(outdated()),
        };
        let summary = format!("region {}: {summary}", region.settings.name);
        *self.region_mut(id)? = region;
        Ok(vec![summary])
    }

    /// The other regions that have files in the tables of a region, including decommissioned ones.
    pub fn list_sharers<'a>(&'a self, region: &'a Region) -> impl Iterator<Item = &'a Region> {
        let regions = self.regions.values().map(|other| &**other);
        regions.filter(|other| {
            let stores = region.settings.objects.as_ref().zip(other.settings.objects.as_ref());
            other.id != region.id
                && other.may_have_tables()
                && stores.is_some_and(|(own, store)| own.may_share_tables_with(store))
        })
    }

    fn list_sharer_ids(&self, region: &Region) -> Vec<RegionId> {
        self.list_sharers(region).map(|sharer| sharer.id).collect()
    }

    /// The regions that share the tables of a region, and have not been told to move them yet.
    pub fn list_awaited_regions<'a>(&'a self, region: &'a Region) -> Vec<&'a str> {
        self.list_sharers(region)
            .filter(|sharer| sharer.state.holds_data() && !sharer.is_copying_history())
            .map(|sharer| sharer.settings.name.as_str())
            .collect()
    }

    /// Returns the store epochs of a region and of those that move its tables with it. Returns `None`
    /// while one of them is awaited.
    pub fn list_movers(&self, region: &Region) -> Option<BTreeMap<RegionId, u32>> {
        let sharers = self.list_sharers(region).filter(|sharer| sharer.state.holds_data());
        sharers
            .chain([region])
            .map(|mover| mover.is_copying_history().then_some((mover.id, mover.store_epoch)))
            .collect()
    }

    /// Like [`StoreMove::describe`], but also says for which regions a move waits.
    pub fn describe_move(&self, region: &Region, store_move: &StoreMove) -> String {
        let awaited = self.list_awaited_regions(region);
        if awaited.is_empty() || !matches!(store_move, StoreMove::Copying { .. }) {
            return store_move.describe();
        }
        format!(
            "the history will move to {} once each region that shares its tables has that store \
             too; run `atoll region set-object-store` for {}",
            store_move.other_url(),
            awaited.join(" and ")
        )
    }

    /// Regions with one URL share their tables. A move copies whole tables, and can neither split nor merge them.
    pub fn check_can_move(
        &self,
        region: &Region,
        target: &ObjectStoreConfig,
    ) -> Result<(), RequestError> {
        let sharers = self.list_sharer_ids(region);
        for other in self.regions.values().filter(|other| other.id != region.id) {
            if !sharers.contains(&other.id) {
                other.check_is_not_moving(target)?;
            }
            let Some(store) = other.settings.objects.as_ref().filter(|_| other.may_have_tables())
            else {
                continue;
            };
            let url = &store.url;
            let name = &other.settings.name;
            if target.may_share_tables_with(store) {
                return Err(refuse(format!(
                    "region {name} has its history in {url}; choose another bucket or path"
                )));
            }
            if !sharers.contains(&other.id) {
                continue;
            }
            if !self.has_safe_defaults() {
                return Err(refuse(format!(
                    "region {name} shares the tables in {url}, and shared tables can move only \
                     after the upgrade of all nodes is finished"
                )));
            }
            let is_compatible = match &other.store_move {
                Some(StoreMove::Copying { target: chosen }) => chosen.may_share_tables_with(target),
                Some(StoreMove::Switched { .. } | StoreMove::Cancelled { .. }) => false,
                None => true,
            };
            if let Some(unfinished) = &other.store_move
                && !is_compatible
                && other.state.holds_data()
            {
                return Err(refuse(format!(
                    "region {name} shares the tables in {url}, and has not finished another move: {}",
                    self.describe_move(other, unfinished)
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
        let Some(store) = store else { return Ok(()) };
        let mut others = self.regions.values().filter(|other| other.id != region);
        others.try_for_each(|other| other.check_is_not_moving(store))
    }
}

impl Region {
    /// How long a deleted file of the history can be restored. That includes the other store of a
    /// move, until it can no longer restore the files that the move has deleted. `configured` is the
    /// setting `history.soft_delete`.
    pub fn soft_delete(&self, configured: Option<Duration>, now_millis: u64) -> Duration {
        let period_of = |scheme: &str| match scheme {
            "gs" | "az" => configured.unwrap_or(DEFAULT_SOFT_DELETE),
            _ => configured.unwrap_or_default(),
        };
        let other = self.store_move.as_ref().and_then(StoreMove::other_store);
        let in_use =
            self.settings.objects.iter().chain(other).map(|store| period_of(store.scheme()));
        let emptied = self.emptied_stores.iter().filter_map(|(scheme, at_millis)| {
            let period = period_of(scheme);
            (Duration::from_millis(now_millis.saturating_sub(*at_millis)) < period)
                .then_some(period)
        });
        in_use.chain(emptied).max().unwrap_or_default()
    }

    const fn is_copying_history(&self) -> bool {
        matches!(self.store_move, Some(StoreMove::Copying { .. }))
    }

    fn check_is_not_moving(&self, store: &ObjectStoreConfig) -> Result<(), RequestError> {
        let is_present = self.settings.objects.as_ref().is_some_and(|own| store.has_url(&own.url));
        if let Some(store_move) = &self.store_move
            && (is_present || store.has_url(store_move.other_url()))
        {
            return Err(refuse(format!(
                "region {} is moving its history into or out of {}; choose another bucket or path",
                self.settings.name, store.url
            )));
        }
        Ok(())
    }

    fn switch_store(&mut self, target: ObjectStoreConfig, at_millis: u64) -> String {
        self.store_move =
            Some(StoreMove::Switched { source: self.settings.objects.take(), at_millis });
        self.use_store(target)
    }

    fn cancel_move(&mut self, target: ObjectStoreConfig) -> String {
        // The regional group may have closed the present epoch already.
        self.store_epoch += 1;
        let summary = format!("cancel the move of the history to {}", target.url);
        self.store_move = Some(StoreMove::Cancelled { target });
        summary
    }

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
