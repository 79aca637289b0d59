//! Lays out the regions as rings with their nodes on them, and an arrow for the writes that flow between two.

use super::{count_nodes, format_lag, lag_tone};
use std::f64::consts::{FRAC_PI_2, PI, TAU};
use wire::v1;

const WIDTH: f64 = 480.0;
/// More regions have too many links to label. Then only those that are late are drawn.
const MAX_LABELED_REGIONS: usize = 4;
/// More nodes do not fit on a ring. Those with problems are drawn first.
const MAX_DOTS: usize = 24;
const MAX_NAMED_NODES: usize = 8;

pub struct RegionDiagram<'a> {
    pub height: f64,
    pub rings: Vec<Ring<'a>>,
    pub arrows: Vec<Arrow>,
}

#[derive(Debug, Clone, Copy)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

pub struct Ring<'a> {
    pub region: &'a v1::RegionReport,
    pub center: Point,
    pub radius: f64,
    pub caption: String,
    pub dots: Vec<Dot<'a>>,
}

pub struct Dot<'a> {
    pub node: &'a v1::RegionNode,
    pub center: Point,
    /// Where its name is, if there is space, and how it is aligned there.
    pub label: Option<(Point, &'static str)>,
}

pub struct Arrow {
    pub from: Point,
    pub to: Point,
    pub tone: &'static str,
    pub lag: String,
    pub label: Option<Point>,
}

impl Point {
    fn moved(self, angle: f64, distance: f64) -> Self {
        Self {
            x: (self.x + angle.cos() * distance).round(),
            y: (self.y + angle.sin() * distance).round(),
        }
    }
}

impl<'a> RegionDiagram<'a> {
    pub fn new(health: &'a v1::RegionHealthResponse) -> Self {
        let count = health.regions.len();
        // The height, the height of the middle, the distance of the rings from it, and their radius.
        let (height, middle, distance, radius) = match count {
            0 | 1 => (220.0, 110.0, 0.0, 64.0),
            2 => (160.0, 80.0, 160.0, 52.0),
            3 => (372.0, 232.0, 172.0, 46.0),
            _ => (WIDTH, WIDTH / 2.0, 186.0, (400.0 / count as f64).min(44.0)),
        };
        let first_angle = if count == 2 { PI } else { -FRAC_PI_2 };
        let rings: Vec<_> = health
            .regions
            .iter()
            .enumerate()
            .map(|(index, region)| {
                let angle = first_angle + TAU * index as f64 / count as f64;
                let center = Point { x: WIDTH / 2.0, y: middle }.moved(angle, distance);
                let has_names = count == 1 && region.nodes.len() <= MAX_NAMED_NODES;
                let mut nodes: Vec<_> = region.nodes.iter().collect();
                if nodes.len() > MAX_DOTS {
                    nodes.sort_by_key(|node| node.state == "serving");
                    nodes.truncate(MAX_DOTS);
                }
                let dots = nodes.iter().enumerate().map(|(index, node)| {
                    let angle = -FRAC_PI_2 + TAU * index as f64 / nodes.len() as f64;
                    let anchor = match angle.cos() {
                        ..-0.1 => "end",
                        ..0.1 => "middle",
                        _ => "start",
                    };
                    let label = has_names.then(|| (center.moved(angle, radius + 20.0), anchor));
                    Dot { node, center: center.moved(angle, radius), label }
                });
                Ring { region, center, radius, caption: count_nodes(region), dots: dots.collect() }
            })
            .collect();
        let mut arrows = Vec::new();
        for receiver in &rings {
            for lag in &receiver.region.behind {
                let sender = rings.iter().find(|ring| ring.region.name == lag.origin);
                let is_drawn = count <= MAX_LABELED_REGIONS || lag_tone(lag) == "warn";
                arrows.extend(
                    sender
                        .filter(|_| is_drawn)
                        .map(|sender| Arrow::new(sender, receiver, lag, count)),
                );
            }
        }
        Self { height, rings, arrows }
    }
}

impl Arrow {
    /// It keeps to the right, so that the opposite one has space beside it.
    fn new(
        sender: &Ring<'_>,
        receiver: &Ring<'_>,
        lag: &v1::NodeStaleness,
        region_count: usize,
    ) -> Self {
        let width = receiver.center.x - sender.center.x;
        let height = receiver.center.y - sender.center.y;
        let angle = height.atan2(width);
        let gap = sender.radius + 14.0;
        let length = width.hypot(height) - 2.0 * gap;
        let from = sender.center.moved(angle, gap).moved(angle + FRAC_PI_2, 12.0);
        let label = (region_count <= MAX_LABELED_REGIONS).then(|| from.moved(angle, length * 0.68));
        Self {
            from,
            to: from.moved(angle, length),
            tone: lag_tone(lag),
            lag: format_lag(lag),
            label,
        }
    }
}
