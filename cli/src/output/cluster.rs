//! The coordinators themselves.

use baton_model::{time::Moment, view::ClusterView};

use super::{
    look::{Look, Paint},
    table::Table,
    text, time,
};

/// `3 coordinators, c1 leads in term 4`.
pub fn headline(view: &ClusterView, look: &Look) -> String {
    let size = text::count(view.members.len(), "coordinator");
    match &view.leader {
        Some(leader) => format!("{size}, {} leads in term {}\n", look.paint(Paint::Bold, leader), view.term),
        None => look.paint(Paint::Bad, &format!("{size}, none leads (term {})", view.term)) + "\n",
    }
}

/// `baton cluster members`.
pub fn members(view: &ClusterView, look: &Look) -> String {
    let mut table = Table::new(&["COORDINATOR", "ADDRESS", "PART", "LOG", "CERTIFICATE ENDS"]);
    for member in &view.members {
        let (paint, part) = match member.apart {
            _ if member.leader => (Paint::Good, "leader"),
            _ if member.silent => (Paint::Bad, "does not answer"),
            _ if member.rolled_back => (Paint::Bad, "was rolled back"),
            _ if member.diverged => (Paint::Bad, "has diverged"),
            Some(why) => (Paint::Bad, why.as_str()),
            None if member.spare => (Paint::Plain, "no vote"),
            None => (Paint::Plain, "follower"),
        };
        // The leader knows how far each one is only while it leads.
        let log = member.matched.map_or_else(|| "unknown".to_owned(), |index| index.to_string());
        table.row([
            (Paint::Bold, member.name.clone()),
            (Paint::Plain, member.address.clone()),
            (paint, part.to_owned()),
            (Paint::Plain, log),
            (Paint::Plain, member.certificate_ends.map(|ends| time::day(ends, &look.zone)).unwrap_or_default()),
        ]);
    }
    for waiting in &view.waiting {
        table.row([
            (Paint::Bold, waiting.name.clone()),
            (Paint::Plain, waiting.address.clone()),
            (Paint::Plain, "waits to join".to_owned()),
            (Paint::Plain, String::new()),
            (Paint::Plain, String::new()),
        ]);
    }
    let facts = format!("term {}, generation {}, applied up to {}\n", view.term, view.generation, view.applied);
    let audit = view.audit.as_ref().map_or_else(String::new, |head| format!("audit trail {head}\n"));
    let facts = look.paint(Paint::Dim, &format!("{facts}{audit}"));
    format!("{}{facts}{}{}", table.draw(look), held_back(view), revoked(view, look))
}

/// The revoked certificates: those of an owner without the revocation's ID, or that were made before a time.
fn revoked(view: &ClusterView, look: &Look) -> String {
    let one = |(bearer, since): (&String, &Moment)| {
        let time = time::stamp(*since, &look.zone);
        match view.revocation_ids.get(bearer) {
            Some(id) => format!("revoked: certificates of {bearer} issued before revocation {id} of {time}\n"),
            None => format!("revoked: certificates of {bearer} made before {time}\n"),
        }
    };
    view.revoked.iter().map(one).collect()
}

/// The coordinators that keep the cluster from using what newer versions bring; empty if there are none.
fn held_back(view: &ClusterView) -> String {
    let behind = view.members.iter().filter_map(|member| Some(format!("{} {}", member.name, member.behind?.as_str())));
    let behind: Vec<String> = behind.collect();
    if behind.is_empty() {
        return String::new();
    }
    format!("{}: until all are upgraded the cluster works as the older version does\n", behind.join(", "))
}
