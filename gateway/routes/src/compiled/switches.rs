//! Finds the block or the maintenance that refuses a request (docs/reference/switches.md).

use std::sync::Arc;

use base::{address_set::AddressSet, clock::Timestamp};
use gateway_core::client::client_address::ClientAddress;
use model::{
    Config,
    switch::{Maintenance, Network},
};

use super::{CompiledConfig, CompiledRoute};

impl CompiledConfig {
    /// Compiles the blocks of `config`, if they have changed.
    pub(super) fn install_blocks(&mut self, config: &Config) {
        let blocks = &config.switches.blocks;
        if *blocks != self.config.switches.blocks {
            self.blocked = Arc::new(blocks.addresses());
            self.access_version += 1;
        }
    }

    /// Returns the blocked network that has the client, or an address that an unlisted proxy
    /// reports for it.
    ///
    /// Unlike `deny` of an `ip` policy, a block lets an unreadable address pass. Otherwise one
    /// block could close all routes for all clients of a proxy. For the same reason, no block
    /// applies to the node's `trusted_proxies`, which a node may not have reported in time.
    pub fn find_block(
        &self,
        client: &ClientAddress,
        trusted_proxies: &AddressSet,
        now: Timestamp,
    ) -> Option<Network> {
        let reported = client.reported().iter().copied();
        let (network, _) = client
            .exact()
            .into_iter()
            .chain(reported)
            .filter(|address| {
                self.blocked.contains(*address) && !trusted_proxies.contains(*address)
            })
            .find_map(|address| self.config.switches.blocks.find(address, now))?;
        Some(network)
    }

    /// Returns the maintenance that refuses a request. `route` is `None` if no route takes it.
    pub fn find_maintenance(
        &self,
        route: Option<&Arc<CompiledRoute>>,
        host: &str,
        client: &ClientAddress,
    ) -> Option<&Maintenance> {
        // The route of an endpoint has the name of its policy, which a route can have too.
        let configured = route.filter(|route| {
            let namesake = self.routes.get(&route.name);
            namesake.is_some_and(|namesake| Arc::ptr_eq(namesake, route))
        });
        let name = configured.map(|route| route.name.as_str());
        let maintenances = &self.config.switches.maintenances;
        maintenances.find(name, host, client.allowable())
    }
}
