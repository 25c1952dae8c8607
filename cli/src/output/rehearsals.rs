//! Renders the results of `baton rehearse`, and the evidence of `baton report --evidence`.

use baton_encoding::join_truncated;
use baton_model::{
    ids::{GroupName, MemberName, RunId},
    time::TimeSpan,
};
use baton_status::view::{GroupView, RehearsalView, SiteEvidence, StatusGlyph, TextLine};
use serde::Serialize;

use super::{
    line::{StyledLine, draw_all, lay_out},
    style::{OutputStyle, TextColor},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RehearsalMethod {
    Copy,
    DryRun,
}

/// What `baton rehearse` did for one group.
#[derive(Debug, Serialize)]
pub struct RehearsalReport {
    pub group: GroupName,
    pub member: MemberName,
    pub method: RehearsalMethod,
    pub passed: bool,
    pub run: Option<RunId>,
    pub rehearsal: Option<RehearsalView>,
    /// Why there is no rehearsal, or why the dry run failed.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    #[serde(skip)]
    rpo: Option<TimeSpan>,
}

impl RehearsalReport {
    pub fn new(group: &GroupView, member: MemberName) -> Self {
        Self {
            group: group.name.clone(),
            member,
            method: RehearsalMethod::DryRun,
            passed: false,
            run: None,
            rehearsal: None,
            problems: Vec::new(),
            warnings: Vec::new(),
            rpo: group.objective.as_ref().and_then(|objective| objective.lose_at_most),
        }
    }
}

pub fn render_reports(reports: &[RehearsalReport], style: &OutputStyle) -> String {
    let mut output = Vec::new();
    for report in reports {
        let mut lines = report.rehearsal.as_ref().map(|own| own.lines(report.rpo, &style.zone)).unwrap_or_default();
        if report.method == RehearsalMethod::DryRun {
            let result = if report.passed { "passed" } else { "failed" };
            let text = format!(
                "only a dry run of the failover to {}, which {result}: the group cannot start a copy without rehearsal@1",
                report.member
            );
            lines.push(TextLine::new(TextColor::Warn, text));
        }
        lines.extend(report.problems.iter().map(|text| TextLine::marked(StatusGlyph::Failed, TextColor::Bad, text)));
        lines.extend(report.warnings.iter().map(|text| TextLine::new(TextColor::Dim, text)));
        output.push(StyledLine::new(0).with(TextColor::Bold, report.group.as_str()));
        output.extend(lay_out(&lines, 2, style));
    }
    draw_all(&output, style)
}

pub fn render_evidence(sites: &[SiteEvidence], style: &OutputStyle) -> String {
    let mut output = Vec::new();
    for site in sites {
        output.extend((!output.is_empty()).then(|| StyledLine::new(0)));
        output.push(StyledLine::new(0).with(TextColor::Bold, site.title()));
        for group in &site.groups {
            let members = format!("  on {}", join_truncated(&group.members, usize::MAX));
            output.push(StyledLine::new(2).with(TextColor::Bold, group.group.as_str()).with(TextColor::Dim, members));
            for (heading, lines) in group.sections(&style.zone) {
                output.push(StyledLine::new(4).with(TextColor::Dim, heading));
                output.extend(lay_out(&lines, 6, style));
            }
        }
    }
    if sites.is_empty() { "no group has a standby\n".to_owned() } else { draw_all(&output, style) }
}
