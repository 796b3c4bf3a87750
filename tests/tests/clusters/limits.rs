//! Rate limits, quotas and concurrency limits, on real nodes and in simulated clusters.

mod bans;
mod concurrency;
mod count_durability;
mod quotas;
mod rate_limits;
mod simulated_rates;
mod simulated_reservations;
mod token_budgets;
