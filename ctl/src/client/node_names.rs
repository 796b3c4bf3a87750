//! Translates between the names of nodes, which people use, and their ids, which the API uses.

use std::collections::BTreeMap;

use model::{
    NodeId,
    api::{ClusterStatus, GetCluster},
    suggest::unknown_name,
};

use super::Client;
use crate::{
    failure::Failure,
    text::{join, sanitize},
};

/// The names of the members of a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeNames {
    names: BTreeMap<NodeId, String>,
    /// The reason why the names could not be fetched.
    failure: Option<Failure>,
}

impl Client {
    /// Fetches the names of the members. If that fails, nodes are shown by their ids.
    pub(crate) async fn node_names(&self) -> NodeNames {
        match Box::pin(self.call(&GetCluster {})).await {
            Ok(status) => NodeNames::from(&status),
            Err(failure) => NodeNames { names: BTreeMap::new(), failure: Some(failure) },
        }
    }
}

impl From<&ClusterStatus> for NodeNames {
    fn from(status: &ClusterStatus) -> Self {
        status.members.iter().map(|member| (member.id, member.name.as_str())).collect()
    }
}

impl<'n> FromIterator<(NodeId, &'n str)> for NodeNames {
    fn from_iter<I: IntoIterator<Item = (NodeId, &'n str)>>(members: I) -> Self {
        let named = members.into_iter().filter(|(_, name)| !name.is_empty());
        Self { names: named.map(|(id, name)| (id, sanitize(name))).collect(), failure: None }
    }
}

impl NodeNames {
    /// Returns the name of a node, or its id if it is not a member. An ambiguous name is followed
    /// by the id, as in `gw#4`.
    pub(crate) fn name(&self, id: NodeId) -> String {
        match self.names.get(&id) {
            Some(name) if self.matching(name).len() > 1 => format!("{name}#{id}"),
            Some(name) => name.clone(),
            None => id.to_string(),
        }
    }

    /// Returns the names of the nodes, separated by commas.
    pub(crate) fn list(&self, ids: &[NodeId]) -> String {
        join(ids.iter().map(|id| self.name(*id)), ", ")
    }

    /// Returns a line for each node that did not respond.
    pub(crate) fn silent_lines(&self, ids: &[NodeId]) -> String {
        ids.iter().map(|id| format!("node {}: no response\n", self.name(*id))).collect()
    }

    /// The length of the longest name.
    pub(crate) fn width(&self) -> usize {
        self.names.keys().map(|id| self.name(*id).chars().count()).max().unwrap_or(0)
    }

    /// Returns the node with this name or id. The ids of former members are valid too.
    pub(crate) fn id(&self, text: &str) -> Result<NodeId, Failure> {
        match (&self.matching(text)[..], text.parse::<u64>(), &self.failure) {
            ([id], ..) => Ok(*id),
            ([], Ok(id), _) => Ok(NodeId(id)),
            ([], _, Some(failure)) => Err(failure.clone()),
            ([], ..) => {
                let known = self.names.values().map(String::as_str);
                Err(Failure::not_found(unknown_name("node", text, known))
                    .hint("`gwctl cluster members` shows the nodes"))
            }
            (several, ..) => {
                let choices = join(several.iter().map(|id| format!("{}#{id}", self.names[id])), ", ");
                Err(Failure::usage(format!("{text} matches {} nodes", several.len()))
                    .hint(format!("use one of these: {choices}")))
            }
        }
    }

    /// Returns the members that have `text` as their name, their id or `NAME#ID`.
    fn matching(&self, text: &str) -> Vec<NodeId> {
        let is_match = |id: &NodeId, name: &str| {
            text == name || text == id.to_string() || text == format!("{name}#{id}")
        };
        self.names.iter().filter(|(id, name)| is_match(id, name)).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{NOT_FOUND, USAGE};

    #[test]
    fn each_printed_name_selects_its_node_and_other_names_are_errors() {
        let members = [(1, "gw-1"), (4, "twin"), (6, "twin"), (8, "1"), (9, "")];
        let names: NodeNames = members.into_iter().map(|(id, name)| (NodeId(id), name)).collect();
        let ids = [1, 4, 6, 8, 9, 292].map(NodeId);
        assert_eq!(names.list(&ids), "gw-1, twin#4, twin#6, 1#8, 9, 292");
        for id in ids {
            assert_eq!(names.id(&names.name(id)), Ok(id));
        }
        assert_eq!(names.id("4"), Ok(NodeId(4)));
        for ambiguous in ["twin", "1"] {
            assert_eq!(names.id(ambiguous).unwrap_err().exit, USAGE);
        }
        let unknown = names.id("gw1").unwrap_err();
        assert_eq!((unknown.exit, &*unknown.text), (NOT_FOUND, "there is no node gw1: did you mean gw-1?"));
    }
}
