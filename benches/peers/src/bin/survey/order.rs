//! Values as an application has them: nested, with options and enums, and with text that is not ASCII.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

/// The number of different orders, which a run repeats.
const VARIETY: usize = 16;
const TITLES: [&str; 4] = ["Desk lamp", "Kaffeemühle, groß", "緑茶 100 g", "Cable, 6\" long"];

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    id: u64,
    customer: Customer,
    lines: Vec<Line>,
}

/// The order of a later version of the program.
#[derive(Deserialize)]
#[expect(dead_code, reason = "it is only decoded")]
pub(crate) struct LaterOrder {
    id: u64,
    customer: Customer,
    coupon: Option<String>,
    lines: Vec<Line>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Customer {
    name: String,
    address: String,
    phone: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Line {
    sku: String,
    title: String,
    count: u32,
    price: f64,
    discount: Option<u32>,
    shipping: Shipping,
}

#[derive(Clone, Serialize, Deserialize)]
enum Shipping {
    Post,
    Express { days: u32 },
    Pickup(String),
}

/// The orders of a run. They are sent by reference, so that no run pays for making or dropping them.
#[derive(Clone, Copy)]
pub(crate) struct Orders {
    different: &'static [Order],
    pub(crate) count: usize,
}

impl Orders {
    pub(crate) fn new(lines: usize, count: usize) -> Self {
        let mut rng = Rng::with_seed(1);
        let different = (0..VARIETY).map(|_| Order::random(lines, &mut rng)).collect::<Vec<_>>();
        Self { different: different.leak(), count }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'static Order> + Send {
        self.different.iter().cycle().take(self.count)
    }
}

impl Order {
    fn random(lines: usize, rng: &mut Rng) -> Self {
        let customer = Customer {
            name: "Zoë Müller".into(),
            address: "Große Straße 5\n50667 Köln".into(),
            phone: rng.bool().then(|| "+49 221 0000000".into()),
        };
        Self { id: rng.u64(..), customer, lines: (0..lines).map(|_| Line::random(rng)).collect() }
    }
}

impl Line {
    fn random(rng: &mut Rng) -> Self {
        let shipping = match rng.u8(..3) {
            0 => Shipping::Post,
            1 => Shipping::Express { days: rng.u32(1..4) },
            _ => Shipping::Pickup("Köln".into()),
        };
        Self {
            sku: format!("SKU-{}", rng.u32(..100_000)),
            title: TITLES[rng.usize(..TITLES.len())].into(),
            count: rng.u32(1..10),
            price: f64::from(rng.u32(100..10_000)) / 100.0,
            discount: rng.bool().then(|| rng.u32(5..30)),
            shipping,
        }
    }
}
