//! Assigns each customer of the shop to one region. Only that region writes the customer's rows.
//!
//! Customers from other countries belong to the nearest region. 91% of the lines come from the
//! United Kingdom, which would leave the other regions empty, so customers from there are
//! distributed over the regions by their ids.

use super::{members::DemoRegion, shop::transaction_line::TransactionLine};
use std::collections::BTreeMap;

/// The region of each customer.
#[derive(Debug)]
pub struct CustomerRegions {
    regions: &'static [DemoRegion],
    customers: BTreeMap<i64, DemoRegion>,
}

impl CustomerRegions {
    /// Assigns a region to every customer in these lines, by the country of the first line. A
    /// customer who moves to another country stays in that region, because the counts of one region
    /// would be missing in another.
    pub fn from_lines(lines: &[TransactionLine], regions: &'static [DemoRegion]) -> Self {
        let mut customers = BTreeMap::new();
        for line in lines {
            if let Some(id) = line.customer {
                let region = || {
                    nearest_region(&line.country, regions)
                        .unwrap_or_else(|| region_by_id(id, regions))
                };
                customers.entry(id).or_insert_with(region);
            }
        }
        Self { regions, customers }
    }

    /// The region in which a line was sold. All lines of an order without a customer belong to the
    /// same region.
    pub fn region_of_line(&self, line: &TransactionLine) -> DemoRegion {
        let region = line.customer.and_then(|id| self.customers.get(&id));
        let region_of_order = || {
            let order = i64::from(line.invoice);
            nearest_region(&line.country, self.regions)
                .unwrap_or_else(|| region_by_id(order, self.regions))
        };
        region.copied().unwrap_or_else(region_of_order)
    }
}

fn region_by_id(id: i64, regions: &[DemoRegion]) -> DemoRegion {
    let count = i64::try_from(regions.len()).expect("there are at most three regions");
    let index = usize::try_from(id.rem_euclid(count)).expect("it is below the count");
    regions[index]
}

/// The nearest region of a country. `None` for the United Kingdom, whose customers are distributed
/// by id, and if the country is not specified.
fn nearest_region(country: &str, regions: &[DemoRegion]) -> Option<DemoRegion> {
    let nearest = match country {
        "United Kingdom" | "Unspecified" => return None,
        "USA" | "Canada" | "Brazil" => DemoRegion::Us,
        "Australia" | "Hong Kong" | "Japan" | "Singapore" => DemoRegion::Ap,
        // The other countries are in Europe, or nearer to it than to the other regions.
        _ => DemoRegion::Eu,
    };
    Some(nearest).filter(|region| regions.contains(region)).or(Some(regions[0]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::data;
    use std::collections::BTreeSet;

    #[test]
    fn each_region_has_about_a_third_of_the_lines_and_each_customer_one_region() {
        let lines = data::lines().unwrap();
        let customer_regions = CustomerRegions::from_lines(&lines, &DemoRegion::ALL);
        let mut lines_by_region = BTreeMap::new();
        let mut regions_by_customer = BTreeMap::<_, BTreeSet<_>>::new();
        for line in &lines {
            let region = customer_regions.region_of_line(line);
            *lines_by_region.entry(region).or_insert(0) += 1;
            regions_by_customer.entry(line.customer).or_default().insert(region);
        }
        for region in DemoRegion::ALL {
            let share = lines_by_region[&region] * 100 / lines.len();
            assert!((25..=45).contains(&share), "{region} sold {share} %");
        }
        regions_by_customer.remove(&None);
        assert!(regions_by_customer.values().all(|regions| regions.len() == 1));
    }

    #[test]
    fn region_that_is_not_in_the_cluster_is_replaced_by_the_first() {
        assert_eq!(nearest_region("Japan", &DemoRegion::ALL), Some(DemoRegion::Ap));
        assert_eq!(nearest_region("Japan", &DemoRegion::ALL[..2]), Some(DemoRegion::Eu));
        assert_eq!(nearest_region("United Kingdom", &DemoRegion::ALL), None);
    }
}
