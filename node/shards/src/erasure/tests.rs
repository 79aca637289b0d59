use super::*;
use proto::{
    format::ClusterFormat,
    hlc::Hlc,
    id::{EntityId, RegionId},
    key::EntityKey,
    record::{RecordKind, encode},
    time::EventTime,
};
use registry::testing::catalog_with;
use std::collections::BTreeMap;

const DEFINITIONS: &str = "
project: shop
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
  - { name: pair, keys: [{ name: item_id, type: int64 }, { name: user_id, type: int64 }], part_of: user }
views:
  - { name: user, entity: user, features: [{ name: x, type: int64 }] }
  - { name: item, entity: item, features: [{ name: x, type: int64 }] }
  - { name: pair, entity: pair, features: [{ name: x, type: int64 }] }
";

/// The erasure lists of one shard.
struct Lists {
    catalog: Catalog,
    records: BTreeMap<(RowSetId, Vec<u8>), Vec<u8>>,
}

impl CurrentRows for Lists {
    fn known_state(&self, _: IndexedRowKey<'_>) -> KnownRowState {
        KnownRowState::Other
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        Ok(self.records.get(&(row.row_set, row.key.to_vec())).cloned())
    }

    fn tombstone_watermark(&self) -> Hlc {
        Hlc::ZERO
    }
}

fn key(values: &[i64]) -> EntityKey {
    let mut key = EntityKey::new();
    values.iter().for_each(|value| key.push_number(*value).unwrap());
    key
}

impl Lists {
    fn new() -> Self {
        let mut registry = catalog_with(&["eu"], DEFINITIONS).registry().clone();
        registry.format = ClusterFormat::EVENT_STREAMS;
        registry.add_erasure_lists(EntityId(0));
        Self {
            catalog: Catalog::from_registry(&registry, &Catalog::default()),
            records: BTreeMap::new(),
        }
    }

    fn view(&self, name: &str) -> &CatalogView {
        self.catalog.project("shop").unwrap().view(name).unwrap()
    }

    fn erase(&mut self, view: &str, values: &[i64], through: u64) {
        let list = self.catalog.view(self.view(view).entity.id.erasure_list()).unwrap();
        let digest = list.entity.digest(key(values).as_bytes(), self.catalog.sharding().unwrap());
        let erasure = Erasure::dated(EventTime::saturating(through));
        let record = encode(
            &erasure.to_row(RegionId(1)),
            RecordKind::Image,
            digest.as_bytes(),
            list.newest_schema(),
        );
        self.records.insert((list.row_set, digest.as_bytes().to_vec()), record.unwrap().bytes);
    }

    fn erased_through(&self, view: &str, values: &[i64]) -> Result<Option<u64>, ErrorReason> {
        let found = find_erasure(self.view(view), key(values).as_bytes(), &self.catalog, self);
        Ok(found.map_err(|error| error.reason)?.map(|erasure| erasure.through.micros()))
    }
}

#[test]
fn erasure_covers_its_key_and_the_parts_of_it_and_nothing_else() {
    let mut lists = Lists::new();
    lists.erase("user", &[7], 10);
    lists.erase("pair", &[2, 7], 20);
    assert_eq!(lists.erased_through("user", &[7]), Ok(Some(10)));
    assert_eq!(lists.erased_through("pair", &[1, 7]), Ok(Some(10)));
    assert_eq!(lists.erased_through("pair", &[2, 7]), Ok(Some(20)));
    assert_eq!(lists.erased_through("pair", &[7, 1]), Ok(None));
    assert_eq!(lists.erased_through("item", &[7]), Ok(None));
}

#[test]
fn damaged_entry_never_counts_as_not_erased() {
    let mut lists = Lists::new();
    lists.erase("user", &[7], 10);
    lists.records.values_mut().for_each(|record| record.truncate(40));
    assert_eq!(lists.erased_through("user", &[7]), Err(ErrorReason::Damaged));
    assert_eq!(lists.erased_through("pair", &[1, 7]), Err(ErrorReason::Damaged));
}
