//! One region of real `atoll` processes. Rows that are written through one node can be read through
//! every other node.

mod address_changes;
mod alerts;
mod clocks;
mod cut_off;
mod disk_losses;
mod drains;
mod full_disk;
mod history;
mod leaders;
mod memory;
mod older_volumes;
mod rate_quota;
mod read_replicas;
mod reads;
mod slow_requests;
mod stops;
mod storage_quota;
mod writes;
