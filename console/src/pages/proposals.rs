//! The list of proposals, and the review of one.

use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{Page, PageResult, Pager},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use proto::reason::ErrorReason;
use std::sync::Arc;
use wire::v1;

/// Files beyond this size are shown only on request.
const SHOWN_FILE_BYTES: usize = 60_000;

#[derive(Template)]
#[template(path = "proposals.html")]
struct ProposalsPage<'a> {
    proposals: &'a [v1::Proposal],
    pager: Pager,
    now: Now,
}

#[derive(Template)]
#[template(path = "proposal.html")]
struct ProposalPage<'a> {
    proposal: &'a v1::Proposal,
    plan: &'a v1::PlanResponse,
    pager: Pager,
    shows_files: bool,
    comment: &'a str,
    error: Option<ApiError>,
    now: Now,
}

pub async fn list(request: Arc<PageRequest>) -> PageResult {
    let list = v1::ListProposalsRequest { project: request.get("project").into() };
    let mut proposals = request.client.call(list).await?.proposals;
    proposals.sort_by_key(|proposal| proposal.state != "open");
    let pager = Pager::new(&request, proposals.len())?;
    Ok(Page::new(
        "Proposals",
        &ProposalsPage { proposals: pager.select(&proposals), pager, now: request.now() },
    ))
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    render(&request, None).await
}

pub async fn review(request: Arc<PageRequest>) -> PageResult {
    let id = request.number("id")?.unwrap_or(0);
    let comment = request.get("comment").trim().to_owned();
    let reviewed = match request.get("action") {
        "approve" => {
            let break_readers = !request.get("break_readers").is_empty();
            request
                .client
                .call(v1::ApproveProposalRequest {
                    id,
                    comment,
                    break_readers,
                    ..Default::default()
                })
                .await
        }
        "reject" => {
            request
                .client
                .call(v1::RejectProposalRequest { id, comment, ..Default::default() })
                .await
        }
        _ => Err(ApiError::new(
            ErrorReason::InvalidRequest,
            "choose to approve or to reject the proposal",
        )),
    };
    match reviewed {
        Ok(_) => Ok(Page::Redirect(format!("/console/proposals/{id}"))),
        Err(error) => render(&request, Some(error)).await,
    }
}

async fn render(request: &PageRequest, error: Option<ApiError>) -> PageResult {
    let id = request.number("id")?.unwrap_or(0);
    let mut proposal =
        request.client.call(v1::GetProposalRequest { id, ..Default::default() }).await?;
    let plan = proposal.plan.take().unwrap_or_default();
    let pager = Pager::new(request, plan.changes.len())?;
    // Each file also has its markup.
    let file_bytes: usize =
        proposal.files.iter().map(|file| file.name.len() + file.text.len() + 300).sum();
    let page = ProposalPage {
        proposal: &proposal,
        plan: &plan,
        pager,
        shows_files: file_bytes <= SHOWN_FILE_BYTES || request.get("files") == "all",
        comment: request.get("comment"),
        error,
        now: request.now(),
    };
    Ok(Page::form(format!("Proposal {id}"), &page, page.error.as_ref()))
}
