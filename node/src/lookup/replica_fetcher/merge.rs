//! Merges several responses to one lookup: from different regions, or from the cache of remote
//! rows. Pure.

use gateway::lookup::fetch::FetchResponse;
use proto::{id::ClusterId, token::ConsistencyToken};

/// Merges responses. The staleness relative to an origin region is the largest one in any response.
pub fn merge_fetch_responses(responses: Vec<FetchResponse>, cluster: ClusterId) -> FetchResponse {
    let mut merged_token = ConsistencyToken::default();
    let mut merged = FetchResponse {
        node_rows: Vec::new(),
        failed_shards: Vec::new(),
        is_stale: false,
        complete_as_of: Vec::new(),
        regions: Vec::new(),
        excluded_regions: Vec::new(),
        token: bytes::Bytes::new(),
        attempts: Vec::new(),
    };
    for response in responses {
        merged.node_rows.extend(response.node_rows);
        merged.failed_shards.extend(response.failed_shards);
        merged.is_stale |= response.is_stale;
        for (origin, complete_as_of) in response.complete_as_of {
            match merged
                .complete_as_of
                .iter_mut()
                .find(|(merged_origin, _)| *merged_origin == origin)
            {
                Some((_, oldest)) => {
                    *oldest = oldest
                        .zip(complete_as_of)
                        .map(|(one, other)| one.min(other));
                }
                None => merged.complete_as_of.push((origin, complete_as_of)),
            }
        }
        add_missing(&mut merged.regions, response.regions);
        add_missing(&mut merged.excluded_regions, response.excluded_regions);
        merged.attempts.extend(response.attempts);
        match ConsistencyToken::decode(&response.token, cluster) {
            Ok(token) => merged_token.merge(&token),
            // The token is larger than a token may be. It is returned unchanged, so that the client
            // gets an error when it sends the token.
            Err(_) => merged.token = response.token,
        }
    }
    if merged.token.is_empty() {
        merged.token = merged_token.encode(cluster).into();
    }
    merged
}

fn add_missing(known: &mut Vec<String>, names: Vec<String>) {
    let new = names.into_iter().filter(|name| !known.contains(name));
    let new: Vec<String> = new.collect();
    known.extend(new);
}

#[cfg(test)]
mod tests {
    use super::*;
    use gateway::environment::MonotonicInstant;
    use proto::{
        hlc::Hlc,
        id::{Incarnation, RegionId, ResidencyId, Sequence, ShardId, StreamId},
        token::StreamPosition,
    };

    const CLUSTER: ClusterId = ClusterId(4);

    fn token(shards: &[u16]) -> ConsistencyToken {
        let mut token = ConsistencyToken::default();
        for shard in shards {
            let stream = StreamId {
                origin: RegionId(1),
                shard: ShardId(*shard),
                residency: ResidencyId(0),
            };
            let position = StreamPosition {
                incarnation: Incarnation(1),
                sequence: Sequence(7),
            };
            token.advance(stream, position, Hlc(9));
        }
        token
    }

    fn response(shard: u16, region: &str, complete_as_of: &[(&str, Option<u64>)]) -> FetchResponse {
        let complete_as_of = complete_as_of.iter();
        FetchResponse {
            node_rows: Vec::new(),
            failed_shards: Vec::new(),
            is_stale: shard == 2,
            complete_as_of: complete_as_of
                .map(|(origin, at)| ((*origin).to_owned(), at.map(MonotonicInstant)))
                .collect(),
            regions: vec![region.to_owned()],
            excluded_regions: vec!["ap".to_owned()],
            token: token(&[shard]).encode(CLUSTER).into(),
            attempts: Vec::new(),
        }
    }

    #[test]
    fn merged_response_has_the_largest_staleness_relative_to_each_origin() {
        let first = response(1, "us", &[("us", Some(9)), ("eu", Some(5)), ("sa", None)]);
        let second = response(
            2,
            "eu",
            &[("eu", Some(3)), ("sa", Some(8)), ("af", Some(1))],
        );
        let merged = merge_fetch_responses(vec![first, second], CLUSTER);
        let complete_as_of = merged.complete_as_of.iter();
        let complete_as_of: Vec<_> = complete_as_of
            .map(|(origin, at)| (&**origin, at.map(|at| at.0)))
            .collect();
        let expected = [
            ("us", Some(9)),
            ("eu", Some(3)),
            ("sa", None),
            ("af", Some(1)),
        ];
        assert_eq!(complete_as_of, expected);
        assert!(merged.is_stale);
        assert_eq!(merged.regions, ["us", "eu"]);
        assert_eq!(merged.excluded_regions, ["ap"]);
        assert_eq!(merged.token, token(&[1, 2]).encode(CLUSTER));
    }
}
