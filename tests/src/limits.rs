//! Simulates the rate limits of a whole cluster, and compares them with one central limiter that
//! sees all requests. Each node decides alone, and the network between the nodes comes from a seed.

mod budget;
mod measure;
mod scenario;
mod world;

pub use self::{
    budget::Budget,
    measure::{Deviation, Disruption, FEW, LIMITS, Runs, Windows, measure, measure_disruption},
    scenario::{Arrival, Scenario},
    world::{Fault, Net, World, run},
};
