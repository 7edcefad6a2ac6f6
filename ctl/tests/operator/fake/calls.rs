//! The fake agent's handlers for calls to running instances.

use muster_proto::v1 as pb;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Items, Reply, Service};

impl Service {
    pub(super) fn list_processes(
        &self,
        request: Request<pb::ListProcessesRequest>,
    ) -> Reply<pb::ListProcessesReply> {
        let service = request.into_inner().service;
        let scene = self.0.lock().unwrap();
        let is_its = |process: &&pb::Process| process.instance.starts_with(&format!("{service}/"));
        let processes = scene.processes.iter().filter(is_its).cloned().collect();
        Ok(Response::new(pb::ListProcessesReply {
            processes,
            unheard: scene.unheard.clone(),
            usage: Vec::new(),
            history: Vec::new(),
            probes: if service.is_empty() { probes() } else { Vec::new() },
        }))
    }

    pub(super) fn signal(&self, request: Request<pb::SignalRequest>) -> Reply<pb::CallReply> {
        let mut scene = self.scene()?;
        scene.signals.push(request.into_inner());
        Ok(Response::new(pb::CallReply { tasks: scene.called.clone() }))
    }

    pub(super) fn reload(&self, request: Request<pb::ReloadRequest>) -> Reply<pb::CallReply> {
        let mut scene = self.scene()?;
        scene.reloads.push(request.into_inner());
        Ok(Response::new(pb::CallReply { tasks: scene.called.clone() }))
    }

    /// Reads the first message of an exec stream.
    async fn take_order(&self, input: &mut tonic::Streaming<pb::ExecInput>) -> Result<(), Status> {
        let first = input.message().await?.and_then(|message| message.input);
        let Some(pb::exec_input::Input::Order(order)) = first else {
            return Err(Status::invalid_argument("no order"));
        };
        self.scene()?.orders.push(order);
        Ok(())
    }

    /// Echoes the input, and exits with status 7.
    pub(super) async fn exec(
        &self,
        request: Request<tonic::Streaming<pb::ExecInput>>,
    ) -> Reply<Items<pb::ExecOutput>> {
        use pb::exec_input::Input;
        use pb::exec_output::Output;
        let mut input = request.into_inner();
        self.take_order(&mut input).await?;
        // Respond at once, as agents do: the client sends input only after that.
        let (sender, receiver) = tokio::sync::mpsc::channel(3);
        tokio::spawn(async move {
            let mut typed = Vec::new();
            while let Ok(Some(message)) = input.message().await {
                if let Some(Input::Stdin(bytes)) = message.input {
                    typed.extend_from_slice(&bytes);
                }
            }
            let outputs = [
                Output::Stdout(typed.into()),
                Output::Stderr("a complaint\n".into()),
                Output::End(pb::ExecEnd { status: 7 }),
            ];
            for output in outputs {
                sender.send(Ok(pb::ExecOutput { output: Some(output) })).await.unwrap();
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    /// Echoes each key and each new size, and exits with status 3 on Ctrl-D.
    pub(super) async fn exec_in_terminal(
        &self,
        request: Request<tonic::Streaming<pb::ExecInput>>,
    ) -> Reply<Items<pb::ExecOutput>> {
        use pb::exec_input::Input;
        use pb::exec_output::Output;
        let mut input = request.into_inner();
        self.take_order(&mut input).await?;
        let (sender, receiver) = tokio::sync::mpsc::channel(3);
        tokio::spawn(async move {
            let output = |output| Ok(pb::ExecOutput { output: Some(output) });
            sender.send(output(Output::Stdout("ready".into()))).await.unwrap();
            while let Ok(Some(message)) = input.message().await {
                let shown = match message.input.unwrap() {
                    Input::Stdin(keys) if *keys == [4] => Output::End(pb::ExecEnd { status: 3 }),
                    Input::Stdin(keys) => Output::Stdout(format!("{keys:?}").into()),
                    Input::Size(size) => Output::Stdout(format!("{}x{}", size.rows, size.columns).into()),
                    Input::Order(_) => panic!("a second order"),
                };
                if sender.send(output(shown)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// The probes that every node reports.
fn probes() -> Vec<pb::NodeProbe> {
    let failed = pb::NodeProbe {
        kind: "replication".into(),
        service: "db".into(),
        peer: "n3".into(),
        failure: Some("connection refused".into()),
    };
    vec![pb::NodeProbe { kind: "ingress".into(), ..Default::default() }, failed]
}
