//! Renders the data-loss estimate: the last observed state of the old and new primary, and the resulting loss, worst
//! database first.
//!
//! Plans and runs use the same format. A value that was never observed is shown as "unknown", never as a number.

use baton_model::{
    data_loss::{
        DataLossEstimate, DatabaseLossEstimate, EstimatedLoss, FailoverTargetEligibility, ObservedOrUnknown,
        ReplicaPosition, format_duration,
    },
    time::Moment,
};

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    text,
};

/// Renders the complete estimate, ending with the worst case.
pub fn render(estimate: &DataLossEstimate, style: &OutputStyle) -> String {
    let mut output = String::new();
    if !estimate.databases.is_empty() {
        output.push_str(&sides_table(estimate, style));
        output.push('\n');
        output.push_str(&loss_table(estimate, style));
    }
    let of_databases = estimate
        .databases
        .iter()
        .flat_map(|database| database.cautions.iter().map(move |caution| format!("{}: {caution}", database.name)));
    for caution in estimate.cautions.iter().cloned().chain(of_databases) {
        for line in text::wrap(&text::printable(&format!("! {caution}")), style.width) {
            output.push_str(&style.paint(TextColor::Warn, &line));
            output.push('\n');
        }
    }
    for line in text::wrap(&text::printable(&format!("Worst case: {}.", estimate.verdict())), style.width) {
        output.push_str(&style.paint(TextColor::Bad, &line));
        output.push('\n');
    }
    output
}

fn sides_table(estimate: &DataLossEstimate, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["DATABASE", "SIDE", "LOG", "LAST COMMIT", "SEEN"]);
    for database in &estimate.databases {
        table.row(side_row(TextColor::Bold, &database.name, &database.old, "old primary", "had", estimate.made));
        table.row(side_row(TextColor::Plain, "", &database.target, "target", "has", estimate.made));
    }
    table.draw(style)
}

fn side_row(
    paint: TextColor,
    name: &str,
    side: &ReplicaPosition,
    role: &str,
    verb: &str,
    estimated_at: Moment,
) -> [(TextColor, String); 5] {
    let server = side.display_name().unwrap_or_else(|| role.to_owned());
    let seen = side.seen.map_or_else(|| "never seen".to_owned(), |seen| ago(estimated_at, seen));
    [
        (paint, name.to_owned()),
        (TextColor::Plain, format!("{server} {verb}")),
        figure_cell(&side.log, side.seen, estimated_at, |log| log.0.to_string()),
        figure_cell(&side.last_commit, side.seen, estimated_at, Clone::clone),
        (if side.seen.is_some() { TextColor::Plain } else { TextColor::Warn }, seen),
    ]
}

/// Formats one value of the data-loss estimate, such as a log position, as a table cell. `side` is the time of the
/// latest report from the group member that the value describes. If the value was observed at a different time, the
/// cell also shows its age.
fn figure_cell<T>(
    figure: &ObservedOrUnknown<T>,
    side: Option<Moment>,
    estimated_at: Moment,
    format_value: impl Fn(&T) -> String,
) -> (TextColor, String) {
    match figure {
        ObservedOrUnknown::Unknown => (TextColor::Warn, "unknown".to_owned()),
        ObservedOrUnknown::Known { value, seen } if Some(*seen) == side => (TextColor::Plain, format_value(value)),
        ObservedOrUnknown::Known { value, seen } => {
            (TextColor::Plain, format!("{} ({})", format_value(value), ago(estimated_at, *seen)))
        }
    }
}

fn ago(estimated_at: Moment, seen: Moment) -> String {
    format!("{} ago", format_duration(estimated_at.since(seen)))
}

fn loss_table(estimate: &DataLossEstimate, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["DATABASE", "READY", "REPLICA", "UNSENT", "LOSS"]);
    for database in &estimate.databases {
        let target = database.target.seen;
        let ready = |ready: &bool| if *ready { "yes".to_owned() } else { "no".to_owned() };
        let (copy_paint, copy) = match &database.fitness {
            FailoverTargetEligibility::Fit => (TextColor::Plain, "ok".to_owned()),
            FailoverTargetEligibility::Unfit(state) => (TextColor::Bad, state.clone()),
            FailoverTargetEligibility::Unknown => (TextColor::Warn, "unknown".to_owned()),
        };
        table.row([
            (TextColor::Bold, database.name.clone()),
            figure_cell(&database.failover_ready, target, estimate.made, ready),
            (copy_paint, copy),
            figure_cell(&database.unsent_kb, database.old.seen, estimate.made, |kb| format!("{kb} KB")),
            (loss_paint(database), database.describe_loss(estimate.made)),
        ]);
    }
    table.draw(style)
}

fn loss_paint(database: &DatabaseLossEstimate) -> TextColor {
    match (&database.loss, &database.fitness) {
        (_, FailoverTargetEligibility::Unfit(_)) | (EstimatedLoss::Unknown { .. }, _) => TextColor::Bad,
        (EstimatedLoss::AtMost { .. }, _) => TextColor::Warn,
        (EstimatedLoss::NothingIfReady { .. }, _) => TextColor::Good,
    }
}
