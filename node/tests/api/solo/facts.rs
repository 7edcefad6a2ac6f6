//! Creates the initial state of a test: users, nodes, sessions and placements.

use super::*;

impl Solo {
    /// Writes a command, as the agent itself.
    pub async fn write(&self, command: Command) -> u64 {
        self.handles.proposer.submit(command).await.unwrap().revision.0
    }

    /// Opens a session for this node, which no guard keeps alive.
    pub async fn open_session(&self) -> SessionId {
        self.open_session_of(ME).await
    }

    /// The same for any node.
    pub async fn open_session_of(&self, node: NodeId) -> SessionId {
        let (key, inventory) = (SessionKey::default(), Vec::new());
        let (guard_boot, enforcement) = (BootId(1), Enforcement::Kernel);
        let open = OpenSession { node, guard_boot, key, inventory, enforcement };
        SessionId(self.write(Command::OpenSession(open)).await)
    }

    /// Places the first instance of a service on this node, and returns its generation.
    pub async fn place(&self, service: &str, session: SessionId) -> u64 {
        self.place_instance(service, 0, session).await
    }

    /// The same for any instance, on the node of that session.
    pub async fn place_instance(&self, service: &str, index: u64, session: SessionId) -> u64 {
        let slot = SlotId { service: ServiceName::new(service).unwrap(), index };
        let kind =
            ActionKind::Assign(Target { node: self.state().sessions[&session].node, session: Some(session) });
        let actions = vec![Action { slot: slot.clone(), kind, reason: String::new() }];
        let base = self.handles.published.state.borrow().topology;
        let generation = self.write(Command::ApplyPlan(Plan { base, actions })).await;
        assert!(self.handles.published.state.borrow().slots.contains_key(&slot), "it was placed");
        generation
    }

    /// Creates a user, and returns its credentials.
    pub async fn user(&self, name: &str, role: UserRole) -> Credentials {
        let name = UserName::new(name).unwrap();
        let life = Duration::from_secs(3600);
        let new = NewCertificate::User { name: name.clone(), role, life };
        let id = self.write(Command::IssueCertificate(new)).await;
        self.credentials(Subject::User { name, role }, id)
    }

    /// Creates a node, and returns its ID and credentials.
    pub async fn node(&self, name: &str, role: Role) -> (NodeId, Credentials) {
        self.node_at(name, role, "127.0.0.1:1").await
    }

    /// The same with an advertised address.
    pub async fn node_at(&self, name: &str, role: Role, address: &str) -> (NodeId, Credentials) {
        let hash = *blake3::hash(name.as_bytes()).as_bytes();
        let (id, expires) = (name.to_owned(), muster_core::time::Timestamp(u64::MAX));
        self.write(Command::CreateToken(TokenGrant { id, hash, role, expires, uses: 1 })).await;
        let description = NodeDescription {
            addresses: vec![address.to_owned()],
            features: (1, self.state().features),
            ..NodeDescription::default()
        };
        let name = NodeName::new(name).unwrap();
        let add = AddNode { name, description, role, token_hash: hash };
        let id = self.write(Command::AddNode(add)).await;
        (NodeId(id), self.credentials(Subject::Node(NodeId(id)), id))
    }
}
