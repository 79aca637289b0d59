//! The style sheets and scripts, which are compiled into the program.

use axum::{
    extract::Path,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use std::sync::LazyLock;
use xxhash_rust::xxh3::xxh3_64;

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The name, media type and text of each file.
const FILES: [(&str, &str, &str); 7] = [
    ("console.css", CSS, include_str!("../assets/console.css")),
    ("console.js", SCRIPT, include_str!("../assets/console.js")),
    ("plots.js", SCRIPT, include_str!("../assets/plots.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("htmx.js", SCRIPT, include_str!("../vendor/htmx/htmx.min.js")),
    ("uplot.js", SCRIPT, include_str!("../vendor/uplot/uPlot.iife.min.js")),
    ("uplot.css", CSS, include_str!("../vendor/uplot/uPlot.min.css")),
];

/// It changes with the files, so browsers may keep them for good.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{:x}", xxh3_64(FILES.map(|(_, _, text)| text).concat().as_bytes())));

/// The address of the folder of the files.
pub fn folder() -> String {
    format!("/console/assets/{}", *VERSION)
}

pub async fn serve(Path((version, name)): Path<(String, String)>) -> Response {
    let Some((_, media_type, text)) = FILES.into_iter().find(|(known, ..)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // During an upgrade, a page of one gateway may get its files from another.
    let caching = if version == *VERSION { "max-age=31536000, immutable" } else { "no-store" };
    ([(header::CONTENT_TYPE, media_type), (header::CACHE_CONTROL, caching)], text).into_response()
}
