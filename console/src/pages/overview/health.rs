//! The views and services that the overview lists, with those that need attention first.

use super::Notice;
use crate::{format::Number as _, page::object_url};
use std::cmp::Reverse;
use wire::v1;

/// The catalog lists the others.
const LISTED: usize = 8;

pub fn select_views(activity: &v1::ListActivityResponse) -> Vec<&v1::ViewActivity> {
    let mut views: Vec<_> = activity.views.iter().collect();
    views.sort_by_key(|view| {
        let is_healthy = view.freshness != "late" && view.failing_features.is_empty();
        (is_healthy, Reverse(view.lookups_last_hour))
    });
    views.truncate(LISTED);
    views
}

pub fn select_services(activity: &v1::ListActivityResponse) -> Vec<&v1::ServiceActivity> {
    let mut services: Vec<_> = activity.services.iter().collect();
    services.sort_by_key(|service| {
        let is_healthy = service.models.iter().all(|model| model.drifted_columns == 0);
        (is_healthy, Reverse(service.lookups_last_hour))
    });
    services.truncate(LISTED);
    services
}

/// The models that have drifted, and the views that fail their checks.
pub(super) fn list_notices(activity: &v1::ListActivityResponse) -> impl Iterator<Item = Notice> {
    let models = activity.services.iter().flat_map(|service| {
        let drifted = service.models.iter().filter(|model| model.drifted_columns > 0);
        drifted.map(|model| Notice {
            tone: "warn",
            text: format!(
                "model {} {} gets other values than it was trained on, in {} of service {}",
                model.name,
                model.version,
                model.drifted_columns.counted("column"),
                service.service
            ),
            link: "Drift",
            url: crate::page::to_url(
                &object_url(&service.project, "service", &service.service),
                [("model", model.name.as_str()), ("version", &model.version)],
            ),
        })
    });
    let failing = activity.views.iter().filter(|view| !view.failing_features.is_empty());
    models.chain(failing.map(|view| Notice {
        tone: "warn",
        text: format!(
            "the rows of view {} fail the checks of {}",
            view.view,
            view.failing_features.join(", ")
        ),
        link: "View",
        url: object_url(&view.project, "view", &view.view),
    }))
}
