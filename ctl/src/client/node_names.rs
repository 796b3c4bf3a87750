//! Translates between the names of nodes, which people use, and their ids, which the API uses.

use std::collections::BTreeMap;

use model::{
    NodeId,
    api::{ClusterStatus, FormerNode, GetCluster},
    suggest::unknown_name,
};

use super::Client;
use crate::{
    error::CommandError,
    text::{join, sanitize},
};

/// The names of the members of a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeNames {
    names: BTreeMap<NodeId, String>,
    /// The names of the former members that a report mentions.
    former: BTreeMap<NodeId, String>,
    /// The reason why the names could not be fetched.
    error: Option<CommandError>,
}

impl Client {
    /// Fetches the names of the members. If that fails, nodes are shown by their ids.
    pub(crate) async fn node_names(&self) -> NodeNames {
        match Box::pin(self.call(&GetCluster {})).await {
            Ok(status) => NodeNames::from(&status),
            Err(error) => NodeNames {
                error: Some(error),
                ..NodeNames::default()
            },
        }
    }

    /// Fetches the names of the members while `request` runs. Both may wait for a node that does
    /// not respond, so one after the other would take two timeouts.
    pub(crate) fn with_node_names<T>(
        &self,
        request: impl Future<Output = Result<T, CommandError>>,
    ) -> impl Future<Output = Result<(T, NodeNames), CommandError>> {
        let request = Box::pin(request);
        async move {
            let names = async { Ok::<_, CommandError>(self.node_names().await) };
            tokio::try_join!(request, names)
        }
    }
}

impl From<&ClusterStatus> for NodeNames {
    fn from(status: &ClusterStatus) -> Self {
        status
            .members
            .iter()
            .map(|member| (member.id, member.name.as_str()))
            .collect()
    }
}

impl<'n> FromIterator<(NodeId, &'n str)> for NodeNames {
    fn from_iter<I: IntoIterator<Item = (NodeId, &'n str)>>(members: I) -> Self {
        let named = members.into_iter().filter(|(_, name)| !name.is_empty());
        Self {
            names: named.map(|(id, name)| (id, sanitize(name))).collect(),
            ..Self::default()
        }
    }
}

impl NodeNames {
    /// Adds the names of former members.
    pub(crate) fn with_former(mut self, former: &[FormerNode]) -> Self {
        self.former = former
            .iter()
            .map(|node| (node.id, sanitize(&node.name)))
            .collect();
        self
    }

    /// Returns the name of a node, or its id if the name is unknown. An ambiguous name and the name
    /// of a former member are followed by the id, as in `gw#4`.
    pub(crate) fn name(&self, id: NodeId) -> String {
        match self.names.get(&id) {
            Some(name) if self.matching(name).len() > 1 => format!("{name}#{id}"),
            Some(name) => name.clone(),
            None => match self.former.get(&id) {
                Some(name) => format!("{name}#{id}"),
                None => id.to_string(),
            },
        }
    }

    /// Returns the names of the nodes, separated by commas.
    pub(crate) fn list(&self, ids: &[NodeId]) -> String {
        join(ids.iter().map(|id| self.name(*id)), ", ")
    }

    /// Returns a line for each node that did not respond.
    pub(crate) fn silent_lines(&self, ids: &[NodeId]) -> String {
        ids.iter()
            .map(|id| format!("node {}: no response\n", self.name(*id)))
            .collect()
    }

    /// The length of the longest name.
    pub(crate) fn width(&self) -> usize {
        self.names
            .keys()
            .map(|id| self.name(*id).chars().count())
            .max()
            .unwrap_or(0)
    }

    /// Returns the node with this name or id. A former member needs its id, or `NAME#ID`.
    pub(crate) fn id(&self, text: &str) -> Result<NodeId, CommandError> {
        match self.matching(text).as_slice() {
            [id] => Ok(*id),
            [] => self.unlisted_id(text),
            several => {
                let choices = several.iter().map(|id| format!("{}#{id}", self.names[id]));
                let hint = format!("use one of these: {}", join(choices, ", "));
                Err(
                    CommandError::usage(format!("{text} matches {} nodes", several.len()))
                        .hint(hint),
                )
            }
        }
    }

    /// Parses `ID` or `NAME#ID` of a node that is not among the known members.
    fn unlisted_id(&self, text: &str) -> Result<NodeId, CommandError> {
        let number = text.rsplit_once('#').map_or(text, |(_, number)| number);
        // The id of a current member only gets here with the wrong name, which is an error.
        if let Ok(id) = number.parse::<u64>().map(NodeId)
            && !self.names.contains_key(&id)
        {
            return Ok(id);
        }
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        let names = self.names.values().map(String::as_str);
        Err(CommandError::not_found(unknown_name("node", text, names))
            .hint("`gwctl cluster members` shows the nodes"))
    }

    /// Returns the members that have `text` as their name, their id or `NAME#ID`.
    fn matching(&self, text: &str) -> Vec<NodeId> {
        let is_match = |id: &NodeId, name: &str| {
            text == name || text == id.to_string() || text == format!("{name}#{id}")
        };
        self.names
            .iter()
            .filter(|(id, name)| is_match(id, name))
            .map(|(id, _)| *id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::api::ListProblems;
    use tokio::net::UnixListener;

    use super::*;
    use crate::error::{NOT_FOUND, USAGE};

    #[tokio::test]
    async fn the_names_are_fetched_while_the_request_waits() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let client = Client::socket(path, Duration::from_secs(60));

        let two_connections = async {
            let _first = listener.accept().await.unwrap();
            let _second = listener.accept().await.unwrap();
        };
        let request = client.with_node_names(client.call(&ListProblems {}));
        let is_concurrent = tokio::select! {
            () = two_connections => true,
            _ = request => false,
        };
        assert!(is_concurrent);
    }

    #[test]
    fn each_printed_name_selects_its_node_and_other_names_are_errors() {
        let members = [(1, "gw-1"), (4, "twin"), (6, "twin"), (8, "1"), (9, "")];
        let names: NodeNames = members
            .into_iter()
            .map(|(id, name)| (NodeId(id), name))
            .collect();
        let names = names.with_former(&[FormerNode {
            id: NodeId(2),
            name: "gw-1".to_owned(),
        }]);
        let ids = [1, 2, 4, 6, 8, 9, 292].map(NodeId);
        assert_eq!(
            names.list(&ids),
            "gw-1, gw-1#2, twin#4, twin#6, 1#8, 9, 292"
        );
        assert_eq!(names.id("typo#4").unwrap_err().exit, NOT_FOUND);

        for id in ids {
            assert_eq!(names.id(&names.name(id)), Ok(id));
        }
        assert_eq!(names.id("4"), Ok(NodeId(4)));

        for ambiguous in ["twin", "1"] {
            assert_eq!(names.id(ambiguous).unwrap_err().exit, USAGE);
        }
        let unknown = names.id("gw1").unwrap_err();
        assert_eq!(
            (unknown.exit, &*unknown.text),
            (NOT_FOUND, "there is no node gw1: did you mean gw-1?")
        );
    }
}
