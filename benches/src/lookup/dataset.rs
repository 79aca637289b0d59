//! The data of the lookup benchmarks: customers and articles of the shop in `examples/`, and
//! requests for them.

use crate::smoke;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cli::demo::{
    data,
    definitions::{self, ARTICLE_SERVICE, PROJECT},
    embedded_cluster::RegionClient,
    history,
    lookups::{CANDIDATES, FastRandom},
    members::DemoRegion,
    shop_views::{ShopViews, build_write_request, encode_rows},
};
use client::{
    calls::CHANGE_DEADLINE, column::CellInput, definition::load_view_schema,
    gateway_address::GatewayAddress, gateway_client::GatewayClient, rows::TypedRow,
};
use prost::Message as _;
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::{net::SocketAddr, sync::Arc, time::SystemTime};
use wire::v1::{self, lookup_request::Select};

/// Number of different requests. They are sent in turn.
const REQUEST_COUNT: usize = 512;
/// Number of features of an article.
pub const ARTICLE_FEATURE_COUNT: usize = 58;
const MATRIX_FEATURES: [&str; 4] = [
    "customer_activity:orders_30d",
    "customer_activity:spend_30d",
    "customer_profile:spend_profile",
    "article_features:*",
];

/// How a request encodes its keys, and whether the response contains names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestForm {
    /// Like the Python SDK: the keys are concatenated, and the response has no names.
    Sdk,
    /// Like `Sdk`, and the response is a matrix of float32.
    Matrix,
    /// Like any other client: each key is a separate string, and the response has names.
    Plain,
}

/// The keys of the loaded rows.
pub struct Dataset {
    pub customer_ids: Vec<i64>,
    pub urls: Vec<String>,
}

impl Dataset {
    /// Applies the definitions and loads all rows.
    pub async fn load(address: SocketAddr) -> anyhow::Result<Self> {
        Self::load_with_token(address, None).await
    }

    pub async fn load_with_token(address: SocketAddr, token: Option<&str>) -> anyhow::Result<Self> {
        let address: GatewayAddress = address.to_string().parse()?;
        let gateways = Arc::new(GatewayClient::new(std::slice::from_ref(&address), token)?);
        let mut files = definitions::files();
        // Peers cannot compute windows, so all features are stored.
        files.retain(|file| file.name.starts_with("examples/shop/"));
        let text = include_str!("../../../examples/shop/activity.yaml").into();
        files.push(v1::DefinitionFile { name: "examples/shop/activity.yaml".into(), text });
        let request = v1::ApplyRequest { files, ..Default::default() };
        gateways.apply(request, CHANGE_DEADLINE).await.context("apply the definitions")?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_micros();
        let mut lines = data::lines()?;
        lines.truncate(smoke::shorten(lines.len(), 2_000));
        let mut initial_history =
            history::compute(lines, i64::try_from(now)?, &DemoRegion::ALL[..1]);
        initial_history.shares[0].recent_lines.clear();
        let customers: Vec<_> =
            initial_history.shares[0].shop.customers().keys().copied().collect();
        write_activity(&gateways, &customers).await?;
        let client =
            RegionClient { region: DemoRegion::Eu, address, gateways, meter: Arc::default() };
        let (_, urls) =
            history::load(&[client], &initial_history.shares, &ShopViews::new()?).await?;
        Ok(Self { customer_ids: customers, urls })
    }

    /// Returns encoded requests, each for a customer and 50 articles.
    pub fn build_requests(&self, form: RequestForm) -> Vec<Bytes> {
        self.build_requests_with_candidates(form, CANDIDATES)
    }

    /// Returns encoded requests, each for a customer and this number of articles.
    pub fn build_requests_with_candidates(
        &self,
        form: RequestForm,
        candidates: usize,
    ) -> Vec<Bytes> {
        self.choose_keys(candidates)
            .into_iter()
            .map(|(customer, urls)| build_request(form, customer, &urls).encode_to_vec().into())
            .collect()
    }

    /// Returns the customer and the articles of each request. They are the same in each call.
    pub fn choose_keys(&self, candidates: usize) -> Vec<(i64, Vec<&str>)> {
        let mut random = FastRandom::new(11);
        let choose = |_| {
            let customer = self.customer_ids[random_index(&mut random, self.customer_ids.len())];
            let urls =
                (0..candidates).map(|_| &*self.urls[random_index(&mut random, self.urls.len())]);
            (customer, urls.collect())
        };
        (0..smoke::shorten(REQUEST_COUNT, 8)).map(choose).collect()
    }
}

/// Gives each customer all features of the view `customer_activity`.
async fn write_activity(gateways: &GatewayClient, customers: &[i64]) -> anyhow::Result<()> {
    let schema = load_view_schema(gateways, PROJECT, "customer_activity").await?;
    let to_row = |id: &i64| {
        let cells = schema.view.features.iter().map(|feature| match feature.ty {
            FeatureType::Scalar(ScalarType::Float64) => TypedValue::Float64(*id as f64 / 7.0),
            FeatureType::Scalar(ScalarType::Timestamp) => TypedValue::Timestamp(id << 36),
            FeatureType::List(_) => TypedValue::List(vec![TypedValue::String(id.to_string()); 10]),
            _ => TypedValue::Int64(id % 97),
        });
        TypedRow {
            keys: vec![TypedValue::Int64(*id)],
            cells: cells.map(CellInput::Value).collect(),
            event_time: None,
        }
    };
    let rows = encode_rows(&schema, customers.iter().map(to_row).collect())?;
    let request = v1::WriteRequest { writes: vec![rows], ..build_write_request(Vec::new()) };
    history::write(gateways, request).await.map(drop)
}

fn build_request(form: RequestForm, customer: i64, urls: &[&str]) -> v1::LookupRequest {
    let shared = v1::KeyColumn {
        name: "customer_id".to_owned(),
        ints: vec![customer],
        ..Default::default()
    };
    let matrix = match form {
        RequestForm::Matrix => v1::MatrixType::Float32,
        RequestForm::Sdk | RequestForm::Plain => v1::MatrixType::NoMatrix,
    };
    v1::LookupRequest {
        project: PROJECT.to_owned(),
        select: Some(match form {
            // The service also has a time and a list, which a matrix cannot contain.
            RequestForm::Matrix => Select::Features(v1::Features {
                names: MATRIX_FEATURES.map(str::to_owned).to_vec(),
            }),
            RequestForm::Sdk | RequestForm::Plain => Select::Service(ARTICLE_SERVICE.to_owned()),
        }),
        shared: vec![shared],
        rows: vec![build_url_column(form, urls)],
        omit_names: form != RequestForm::Plain,
        matrix: matrix.into(),
        ..Default::default()
    }
}

fn build_url_column(form: RequestForm, urls: &[&str]) -> v1::KeyColumn {
    let name = "url".to_owned();
    match form {
        RequestForm::Plain => {
            let strings = urls.iter().map(|url| (*url).to_owned()).collect();
            v1::KeyColumn { name, strings, ..Default::default() }
        }
        RequestForm::Sdk | RequestForm::Matrix => {
            let mut end = 0;
            let ends = urls
                .iter()
                .map(|url| {
                    end += u32::try_from(url.len()).expect("urls are short");
                    end
                })
                .collect();
            v1::KeyColumn { name, ends, joined: urls.concat().into(), ..Default::default() }
        }
    }
}

fn random_index(random: &mut FastRandom, length: usize) -> usize {
    usize::try_from(random.next_below(length as u64)).expect("an index of a slice")
}

/// Checks that a response has all values of 50 articles. Otherwise a server could be fast because
/// it returns nothing.
pub fn check_response(response: &Bytes) -> anyhow::Result<()> {
    let response = v1::LookupResponse::decode(response.clone())?;
    let article_columns = response.columns.iter().filter(|column| !column.shared);
    let values: usize =
        article_columns.clone().map(|column| column.f64.len() + column.i64.len()).sum();
    ensure!(
        article_columns.clone().count() == ARTICLE_FEATURE_COUNT
            && values == ARTICLE_FEATURE_COUNT * CANDIDATES
            && article_columns.clone().all(|column| column.statuses == 0),
        "a lookup returned {} columns and {values} values, which is not complete",
        response.columns.len()
    );
    Ok(())
}
