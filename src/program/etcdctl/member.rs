//! `member add`, `list`, `promote`, `remove` and `update`.

use clap::{Args, Subcommand};
use kvorum::config::Url;
use kvorum::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, ResponseHeader,
};
use kvorum_member::pb::rpc;
use kvorum_server::config::without_users;
use prost::Message;

use super::json::{self, Json};
use super::kv::Consistency;
use super::notation::quote;
use super::output::Reply;
use super::text::Text;
use super::words::member_id;
use super::{Call, Failure, bad_arguments, fields};
use crate::program::cli::arguments::{items, refuse_users};
use crate::program::cli::table::table;

const NO_ID: &str = "member ID is not provided";

#[derive(Args)]
pub(super) struct Peer {
    /// Where the other members reach it: URLs, separated by commas
    #[arg(long, value_name = "URLS")]
    peer_urls: Option<String>,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Registers a new member and prints the settings to start it with
    #[command(override_usage = "etcdctl member add <memberName> [options]")]
    Add {
        #[command(flatten)]
        peer: Peer,
        /// Add it as a learner, which does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Prints the ID, name and URLs of each member
    List(Consistency),
    /// Lets a learner vote
    #[command(override_usage = "etcdctl member promote <memberID>")]
    Promote,
    /// Ends the membership of a server permanently
    #[command(override_usage = "etcdctl member remove <memberID>")]
    Remove,
    /// Replaces the peer URLs of a member
    #[command(override_usage = "etcdctl member update <memberID> [options]")]
    Update(Peer),
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Add { peer, learner } => add(call, &peer, learner),
            Command::List(consistency) => list(call, &consistency),
            Command::Promote => promote(call),
            Command::Remove => remove(call),
            Command::Update(peer) => update(call, &peer),
        }
    }
}

fn add(call: &Call, peer: &Peer, is_learner: bool) -> Result<(), Failure> {
    let words = call.words()?;
    let name = match words.as_slice() {
        [] => return Err(bad_arguments("member name not provided")),
        [name] => *name,
        words => {
            let urls = words.iter().filter(|word| word.to_lowercase().starts_with("http"));
            let meant =
                urls.map(|url| format!(", did you mean --peer-urls={}", without_users(url)));
            return Err(bad_arguments(format!("too many arguments{}", meant.collect::<String>())));
        }
    };
    let peer_ur_ls = peer_urls(peer)?;
    let request = MemberAddRequest { peer_ur_ls, is_learner };
    let response = call.connect()?.call(rpc::MEMBER_ADD, request)?;
    let added = response.member.clone().unwrap_or_default();
    let members = response.members.iter().flat_map(|member| {
        let name = if member.id == added.id { name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let sentence = format!(
        "Member {:16x} added {}to cluster {:16x}\n\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        added.id,
        if added.is_learner { "as learner " } else { "" },
        cluster(response.header),
        quote(name.as_bytes()),
        quote(members.collect::<Vec<_>>().join(",").as_bytes()),
        quote(peer_urls(peer)?.join(",").as_bytes()),
    );
    call.print(&Members {
        message: "MemberAddResponse",
        response: &response,
        header: response.header,
        added: response.member.as_ref(),
        members: &response.members,
        sentence: Some(sentence),
    })
}

/// Reads `--peer-urls`.
fn peer_urls(peer: &Peer) -> Result<Vec<String>, Failure> {
    let written = peer.peer_urls.as_deref().unwrap_or_default();
    refuse_users("peer-urls", written)?;
    if items(written).next().is_none() {
        return Err(bad_arguments("member peer urls not provided"));
    }
    let urls = items(written).map(|url| {
        let checked: Result<Url, _> = url.parse();
        checked.map(|_| url.to_owned()).map_err(Failure::new)
    });
    urls.collect()
}

fn cluster(header: Option<ResponseHeader>) -> u64 {
    header.unwrap_or_default().cluster_id
}

fn list(call: &Call, consistency: &Consistency) -> Result<(), Failure> {
    call.no_arguments()?;
    let request = MemberListRequest { linearizable: consistency.is_linearizable() };
    let response = consistency.connect(call)?.call(rpc::MEMBER_LIST, request)?;
    call.print(&Members {
        message: "MemberListResponse",
        response: &response,
        header: response.header,
        added: None,
        members: &response.members,
        sentence: None,
    })
}

fn promote(call: &Call) -> Result<(), Failure> {
    let [id] = call.exactly(NO_ID)?;
    let request = MemberPromoteRequest { id: member_id(id)? };
    let response = call.connect()?.call(rpc::MEMBER_PROMOTE, request)?;
    let cluster = cluster(response.header);
    call.print(&Members {
        message: "MemberPromoteResponse",
        response: &response,
        header: response.header,
        added: None,
        members: &response.members,
        sentence: Some(format!("Member {:16x} promoted in cluster {cluster:16x}", request.id)),
    })
}

fn remove(call: &Call) -> Result<(), Failure> {
    let [id] = call.exactly(NO_ID)?;
    let request = MemberRemoveRequest { id: member_id(id)? };
    let response = call.connect()?.call(rpc::MEMBER_REMOVE, request)?;
    let cluster = cluster(response.header);
    call.print(&Members {
        message: "MemberRemoveResponse",
        response: &response,
        header: response.header,
        added: None,
        members: &response.members,
        sentence: Some(format!("Member {:16x} removed from cluster {cluster:16x}", request.id)),
    })
}

fn update(call: &Call, peer: &Peer) -> Result<(), Failure> {
    let [id] = call.exactly(NO_ID)?;
    let id = member_id(id)?;
    let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls(peer)? };
    let response = call.connect()?.call(rpc::MEMBER_UPDATE, request)?;
    let cluster = cluster(response.header);
    call.print(&Members {
        message: "MemberUpdateResponse",
        response: &response,
        header: response.header,
        added: None,
        members: &response.members,
        sentence: Some(format!("Member {id:16x} updated in cluster {cluster:16x}")),
    })
}

/// A response that contains the members.
struct Members<'a, M> {
    /// The name of the message.
    message: &'static str,
    response: &'a M,
    header: Option<ResponseHeader>,
    /// The new member.
    added: Option<&'a Member>,
    members: &'a [Member],
    /// What `-w simple` prints instead of the members. etcdctl prints their fields or a table only
    /// without it.
    sentence: Option<String>,
}

fn row(member: &Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl<M: Message> Reply for Members<'_, M> {
    fn simple(&self, text: &mut Text) {
        match &self.sentence {
            Some(sentence) => text.line(sentence),
            None => self.members.iter().for_each(|member| text.line(row(member).join(", "))),
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        if self.sentence.is_some() {
            return None;
        }
        fields::header(text, self.header.as_ref());
        for member in self.members {
            fields::id(text, "ID", member.id);
            fields::field(text, "Name", quote(member.name.as_bytes()));
            for (name, urls) in
                [("PeerURL", &member.peer_ur_ls), ("ClientURL", &member.client_ur_ls)]
            {
                urls.iter().for_each(|url| fields::field(text, name, quote(url.as_bytes())));
            }
            fields::field(text, "IsLearner", member.is_learner);
            text.line("");
        }
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        if !json.is_hex {
            return json.message(self.message, self.response);
        }
        let mut fields = vec![("header", hex_header(self.header.unwrap_or_default()))];
        fields.extend(self.added.map(|member| ("member", hex_member(member))));
        fields.push(("members", json::array(self.members.iter().map(hex_member))));
        json::object(&fields)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }

    fn table(&self) -> Option<String> {
        if self.sentence.is_some() {
            return None;
        }
        let titles = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(table(&titles, &self.members.iter().map(row).collect::<Vec<_>>()))
    }
}

fn hex_header(header: ResponseHeader) -> String {
    let mut fields = vec![
        ("cluster_id", format!("\"{:x}\"", header.cluster_id)),
        ("member_id", format!("\"{:x}\"", header.member_id)),
    ];
    if header.revision != 0 {
        fields.push(("revision", header.revision.to_string()));
    }
    if header.raft_term != 0 {
        fields.push(("raft_term", header.raft_term.to_string()));
    }
    json::object(&fields)
}

fn hex_member(member: &Member) -> String {
    let mut fields = vec![("ID", format!("\"{:x}\"", member.id))];
    if !member.name.is_empty() {
        fields.push(("name", json::string(&member.name)));
    }
    for (name, urls) in [("peerURLs", &member.peer_ur_ls), ("clientURLs", &member.client_ur_ls)] {
        if !urls.is_empty() {
            fields.push((name, json::array(urls.iter().map(|url| json::string(url)))));
        }
    }
    if member.is_learner {
        fields.push(("isLearner", "true".to_owned()));
    }
    json::object(&fields)
}
