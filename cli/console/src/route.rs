//! Routes: the part of a console URL that follows the session key.

use std::{fmt, str::FromStr};

use baton_model::ids::{GroupName, RunId, SiteMoveId};

/// A page that receives live updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivePageRoute {
    /// The overview of all groups and alerts.
    Groups,
    Group(GroupName),
    Run(RunId),
    SiteMove(SiteMoveId),
    Runs,
    Hosts,
}

impl fmt::Display for LivePageRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LivePageRoute::Groups => f.write_str("groups"),
            LivePageRoute::Group(group) => write!(f, "group/{group}"),
            LivePageRoute::Run(run) => write!(f, "run/{run}"),
            LivePageRoute::SiteMove(id) => write!(f, "{id}"),
            LivePageRoute::Runs => f.write_str("runs"),
            LivePageRoute::Hosts => f.write_str("hosts"),
        }
    }
}

/// The path does not match any page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownPageRouteError;

impl FromStr for LivePageRoute {
    type Err = UnknownPageRouteError;

    fn from_str(path: &str) -> Result<Self, UnknownPageRouteError> {
        match path.split_once('/') {
            None => match path {
                "groups" => Ok(LivePageRoute::Groups),
                "runs" => Ok(LivePageRoute::Runs),
                "hosts" => Ok(LivePageRoute::Hosts),
                _ => Err(UnknownPageRouteError),
            },
            Some(("group", group)) => group.parse().map(LivePageRoute::Group).map_err(|_| UnknownPageRouteError),
            Some(("run", run)) => run.parse().map(LivePageRoute::Run).map_err(|_| UnknownPageRouteError),
            Some(("site", _)) => path.parse().map(LivePageRoute::SiteMove).map_err(|_| UnknownPageRouteError),
            Some(_) => Err(UnknownPageRouteError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_round_trips_through_its_path() {
        for path in ["groups", "group/pom", "run/pom-17", "site/east-3", "runs", "hosts"] {
            assert_eq!(path.parse::<LivePageRoute>().unwrap().to_string(), path);
        }
        for invalid in ["", "run", "run/pom", "run/pom-17/", "group/a b", "other/pom"] {
            assert_eq!(invalid.parse::<LivePageRoute>(), Err(UnknownPageRouteError), "{invalid}");
        }
    }
}
