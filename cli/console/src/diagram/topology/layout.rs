//! Computes the coordinates of a group's topology: with the sites side by side, or stacked.

use std::collections::BTreeMap;

use baton_status::view::{GroupView, MemberView};

use super::clients::{ClientNode, ClientTiers};
use crate::{
    health::{self, ReplicationLink},
    status::Tone,
};

/// With more members, the ready standbys of a site share one node.
const MEMBERS_MAX: usize = 8;
const COLUMNS: [i32; 2] = [24, 596];
const COLUMN_WIDTH: i32 = 300;
const CENTRE: i32 = 460;
const GAP: i32 = 16;
/// The room for rails, left of a standby whose upstream is in the same column.
const INDENT: i32 = 36;
const LABEL_WIDTH: i32 = 176;
/// The height of a link's label and of a client node.
const SMALL_HEIGHT: i32 = 54;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rectangle {
    pub x: i32,
    pub y: i32,
    pub width: i32,
    pub height: i32,
}

impl Rectangle {
    pub fn right(self) -> i32 {
        self.x + self.width
    }

    pub fn bottom(self) -> i32 {
        self.y + self.height
    }

    pub fn centre(self) -> (i32, i32) {
        (self.x + self.width / 2, self.y + self.height / 2)
    }

    fn small(centre: i32, y: i32, width: i32) -> Self {
        Self { x: centre - width / 2, y, width, height: SMALL_HEIGHT }
    }
}

/// A line that ends just before `tip`, in the direction of a unit vector.
pub struct Arrow {
    pub path: String,
    pub tip: (i32, i32),
    pub direction: (i32, i32),
}

pub struct MemberNode<'a> {
    pub member: &'a MemberView,
    /// The number of further ready standbys that this node stands for.
    pub others: usize,
    pub area: Rectangle,
    column: i32,
}

pub struct PlacedLink<'a> {
    pub member: &'a MemberView,
    pub link: ReplicationLink<'a>,
    pub arrow: Arrow,
    pub label: Rectangle,
}

#[derive(Default)]
pub struct TopologyLayout<'a> {
    pub width: i32,
    pub height: i32,
    pub clients: Vec<(&'a ClientNode, Rectangle)>,
    pub traffic: Vec<Arrow>,
    /// The last hop of the client traffic.
    pub into_primary: Vec<Arrow>,
    pub sites: Vec<(Option<&'a str>, Rectangle)>,
    pub members: Vec<MemberNode<'a>>,
    pub links: Vec<PlacedLink<'a>>,
}

struct Site<'a> {
    name: Option<&'a str>,
    members: Vec<(&'a MemberView, usize)>,
}

/// Returns the primary's site, and then the others by name. A cascaded standby follows its upstream.
fn list_sites(group: &GroupView) -> Vec<Site<'_>> {
    let upstream =
        |member: &MemberView| ReplicationLink::to(member, group).map(|link| link.upstream).filter(|own| !own.primary);
    let mut members: Vec<_> = group.members.iter().map(|member| (member, upstream(member))).collect();
    members.sort_by_key(|&(member, upstream)| (!member.primary, &upstream.unwrap_or(member).name, upstream.is_some()));
    let can_merge = |member: &MemberView| {
        let is_upstream = || members.iter().any(|(_, upstream)| upstream.is_some_and(|own| own.name == member.name));
        members.len() > MEMBERS_MAX && health::standby(member).tone == Tone::Ok && !is_upstream()
    };
    let mut sites: BTreeMap<_, Vec<(&MemberView, usize)>> = BTreeMap::new();
    for (member, _) in &members {
        let nodes = sites.entry((member.site != members[0].0.site, member.site.as_deref())).or_default();
        match nodes.iter_mut().find(|(other, _)| can_merge(member) && can_merge(other)) {
            Some((_, others)) => *others += 1,
            None => nodes.push((member, 0)),
        }
    }
    sites.into_iter().map(|((_, name), members)| Site { name, members }).collect()
}

impl<'a> TopologyLayout<'a> {
    /// Returns `None` for a group with one site.
    pub fn wide(group: &'a GroupView, clients: &'a ClientTiers) -> Option<Self> {
        let sites = list_sites(group);
        let (own, others) = sites.split_at_checked(1).filter(|(_, others)| !others.is_empty())?;
        // Two sites keep their places, so that a switchover moves only the arrows.
        let side = usize::from(others.len() == 1 && others[0].name < own[0].name);
        let mut layout = Self { width: 2 * CENTRE, ..Self::default() };
        let (mut y, mut sources) = (24, Vec::new());
        let count = clients.applications.len() as i32;
        for (node, number) in clients.applications.iter().zip(0..) {
            sources.push(Rectangle::small(
                CENTRE + (2 * number + 1 - count) * 89,
                y,
                if count == 1 { 240 } else { 166 },
            ));
            layout.clients.push((node, sources[number as usize]));
        }
        y += if sources.is_empty() { 0 } else { SMALL_HEIGHT + 48 };
        for (number, node) in clients.endpoints.iter().enumerate() {
            let is_last = number + 1 == clients.endpoints.len();
            let area = Rectangle::small(if is_last { COLUMNS[side] + COLUMN_WIDTH / 2 } else { CENTRE }, y, 240);
            layout.traffic.extend(sources.iter().map(|source| downward_arrow(*source, area)));
            layout.clients.push((node, area));
            (y, sources) = (area.bottom() + if is_last { 32 } else { 48 }, vec![area]);
        }
        let columns = [(own, COLUMNS[side]), (others, COLUMNS[1 - side])];
        let bottoms = columns.map(|(sites, x)| layout.place_column(group, sites, (x, y), COLUMN_WIDTH));
        let bottom = bottoms[0].max(bottoms[1]);
        for ((sites, x), own_bottom) in columns.into_iter().zip(bottoms) {
            let spare = if sites.len() == 1 { bottom - own_bottom } else { 0 };
            layout.sites.iter_mut().filter(|(_, area)| area.x == x).for_each(|(_, area)| area.height += spare);
            layout.members.iter_mut().filter(|node| node.column == x).for_each(|node| node.area.y += spare / 2);
        }
        layout.height = bottom + 24;
        Some(layout.connect(group, &sources))
    }

    pub fn stacked(group: &'a GroupView, clients: &'a ClientTiers) -> Self {
        let mut layout = Self { width: 360, ..Self::default() };
        let mut source: Option<Rectangle> = None;
        for node in clients.summary.iter().chain(&clients.endpoints) {
            let area = Rectangle::small(180, source.map_or(GAP, |source| source.bottom() + 28), 308);
            layout.traffic.extend(source.replace(area).map(|source| downward_arrow(source, area)));
            layout.clients.push((node, area));
        }
        let top = source.map_or(0, Rectangle::bottom) + GAP;
        layout.height = layout.place_column(group, &list_sites(group), (10, top), 340) + 12;
        layout.connect(group, source.as_slice())
    }

    /// Places sites below each other, and returns the bottom of the last.
    fn place_column(&mut self, group: &GroupView, sites: &[Site<'a>], (x, mut y): (i32, i32), width: i32) -> i32 {
        for site in sites {
            let top = y;
            y += 40;
            for &(member, others) in &site.members {
                let has_rail = ReplicationLink::to(member, group)
                    .is_some_and(|link| sites.iter().any(|site| site.name == link.upstream.site.as_deref()));
                let (indent, label) = if has_rail { (INDENT, SMALL_HEIGHT + 14) } else { (0, 0) };
                let height = if member.primary && health::lease(group).is_some() { 136 } else { 100 };
                let area = Rectangle { x: x + GAP + indent, y: y + label, width: width - 2 * GAP - indent, height };
                self.members.push(MemberNode { member, others, area, column: x });
                y = area.bottom() + GAP;
            }
            self.sites.push((site.name, Rectangle { x, y: top, width, height: y - top }));
            y += GAP;
        }
        y - GAP
    }

    fn connect(mut self, group: &'a GroupView, clients: &[Rectangle]) -> Self {
        if let Some(primary) = self.members.iter().find(|node| node.member.primary) {
            self.into_primary = clients.iter().map(|client| downward_arrow(*client, primary.area)).collect();
        }
        let links = self.members.iter().filter_map(|node| {
            let link = ReplicationLink::to(node.member, group)?;
            Some((self.members.iter().find(|source| source.member.name == link.upstream.name)?, node, link))
        });
        let (rails, crossings): (Vec<_>, Vec<_>) = links.partition(|(source, node, _)| source.column == node.column);
        for links in [rails, crossings] {
            let slots = links.len() as i32 + 1;
            for ((source, node, link), slot) in links.into_iter().zip(1..) {
                let (arrow, label) = match source.column == node.column {
                    true => rail(source.area, node.area, node.area.x - INDENT * slot / slots),
                    false => crossing(source.area, node.area, source.area.y + source.area.height * slot / slots),
                };
                self.links.push(PlacedLink { member: node.member, link, arrow, label });
            }
        }
        self
    }
}

fn downward_arrow(from: Rectangle, to: Rectangle) -> Arrow {
    let (start, end) = (from.centre().0, to.centre().0);
    let turn = ((end - start) / 2).clamp(-10, 10);
    let bend = if turn == 0 { String::new() } else { format!("v8q0 10 {turn} 10H{}q{turn} 0 {turn} 10", end - turn) };
    Arrow { path: format!("M{start} {}{bend}V{}", from.bottom(), to.y - 8), tip: (end, to.y - 1), direction: (0, 1) }
}

/// A link within one column, which runs along `x` and through a label above the standby.
fn rail(from: Rectangle, to: Rectangle, x: i32) -> (Arrow, Rectangle) {
    let label = Rectangle::small(to.x + 8 + LABEL_WIDTH / 2, to.y - SMALL_HEIGHT - 14, LABEL_WIDTH);
    let start =
        if from.x < x { format!("M{x} {}", from.bottom()) } else { format!("M{} {}H{x}", from.x, from.centre().1) };
    let end = label.right() + 26;
    let path = format!("{start}V{}q0 10 10 10H{}q10 0 10 10V{}", label.centre().1 - 10, end - 10, to.y - 8);
    (Arrow { path, tip: (end, to.y - 1), direction: (0, 1) }, label)
}

/// A link between the columns, which leaves its upstream at the height `y`.
fn crossing(from: Rectangle, to: Rectangle, y: i32) -> (Arrow, Rectangle) {
    let (sign, start, end) = if from.x < to.x { (1, from.right(), to.x) } else { (-1, from.x, to.right()) };
    let level = to.centre().1;
    let [leave, middle, arrive] = [136, 106, 76].map(|distance| CENTRE - sign * distance);
    let path = format!("M{start} {y}H{leave}C{middle} {y} {middle} {level} {arrive} {level}H{}", end - 8 * sign);
    let label = Rectangle::small(CENTRE + 18 * sign, level - SMALL_HEIGHT / 2, LABEL_WIDTH);
    (Arrow { path, tip: (end - sign, level), direction: (sign, 0) }, label)
}
