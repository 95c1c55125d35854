//! `/v1/chaos`: injects faults and lists the live processes. It requires the `chaos` setting.

use std::time::Duration;

use woodward_host::os::Members;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::faults::{Done, Fault, FaultError, Kind};

use super::api::requests;
use super::server::{Call, resolve_one};

pub(super) async fn processes(
    Call { server, .. }: Call,
    _: requests::Processes,
) -> Result<Option<Vec<Members>>, Failure> {
    server.daemon.processes().map_err(refused)
}

pub(super) async fn inject(
    Call { server, .. }: Call,
    request: requests::InjectFault,
) -> Result<Done, Failure> {
    let kind = request.fault.ok_or_else(|| {
        let names = Kind::ALL.map(Kind::name).join(", ");
        Failure::usage("invalid request: `fault=` is missing").hint(names)
    })?;
    let path = resolve_one(&server.daemon, &request.path)?;
    let fault = Fault {
        path,
        kind,
        time: Duration::from_millis(request.time.unwrap_or(0)),
        pick: request.pick.unwrap_or(0),
        origin: (request.seed.unwrap_or(0), request.n.unwrap_or(0)),
    };
    server.daemon.inject(&fault).map_err(refused)
}

fn refused(error: FaultError) -> Failure {
    match error {
        FaultError::NotAllowed => Failure::new(Code::NotPermitted, error.to_string())
            .hint("woodward run --set chaos=on FILE"),
        FaultError::NotUp(..) | FaultError::Busy(..) => {
            Failure::new(Code::TryAgain, error.to_string())
        }
        FaultError::Failed(..) => Failure::new(Code::Failed, error.to_string()),
    }
}
