//! The wording of the rejections of a job that has a history. Each continues "the job ID".
use alloc::{format, string::String};
use ringfence_protocol::refusal::HistoryRefusal;

pub(crate) fn text(refusal: &HistoryRefusal) -> String {
    match refusal {
        HistoryRefusal::Unnamed => "records its writes, and this write was not sent. Either make it the one write of a named \
             step, as in `lease.step(\"notify-ann\", notify, \"ann\")`, or call `lease.resume()` first and plan from the \
             history that it returns"
            .into(),
        HistoryRefusal::OutsideWriteSet(scope) => format!(
            "records its writes, so its worker writes only under the job's own lease, which does not permit this request for \
             {scope}; include that scope in the write set when you assign the job"
        ),
        HistoryRefusal::Mixed => {
            "cannot use both steps and `resume`; choose one, and keep to `resume` once any attempt has called it".into()
        }
        HistoryRefusal::Repeated(step) => format!(
            "has already called the step `{step}` in this attempt; give each action its own name, and in a loop \
             include the item's ID"
        ),
        HistoryRefusal::OtherArguments(step) => format!(
            "has run the step `{step}` with other arguments or another `undoes`; pass only values that are the same in \
             every attempt, or give a different action a different name. If a deploy has changed them, resolve the step with \
             `ringfence job resolve`"
        ),
        HistoryRefusal::NoOriginal(step) => format!(
            "has no step `{step}` to undo; name a step that the job has called, and that does not itself undo another"
        ),
        HistoryRefusal::Running(step) => format!("is still running the step `{step}`; wait for it to return"),
        HistoryRefusal::Unsettled(step, None) => format!(
            "does not know whether `{step}` took effect; send the same write again in that step, or let the next \
             attempt ask the service's guard. If neither helps, check the target and run `ringfence job resolve`. \
             If the step makes no request and has no effect, declare it `rerunnable` instead"
        ),
        HistoryRefusal::Unsettled(step, Some(operation)) => format!(
            "does not know whether `{step}` took effect; run that step again, or check the target and run \
             `ringfence op resolve {operation}`. If that operation has failed, assign the job with `redo`"
        ),
        HistoryRefusal::Written(step) => {
            format!("has already made another write for `{step}`; give each write a step of its own, or if that write is enough, resolve the step with `ringfence job resolve`")
        }
        HistoryRefusal::KeyUsed(step) => format!(
            "has already used this key for `{step}`, so the write would have no effect; leave it out if it is done, or \
             use a new key or slot"
        ),
        HistoryRefusal::Lost(step) => format!(
            "has lost the write `{step}` in a restore of the service's database; compare `ringfence job show` with the \
             service's data, and then assign the job with `redo`, or resolve the step if the service has the write; if a \
             credential selects the database, list it in the worker's option `routing`"
        ),
        HistoryRefusal::Unfinished(step) => format!(
            "has not finished the step `{step}`; call that step again, or check the target and resolve it with \
             `ringfence job resolve`"
        ),
        HistoryRefusal::RepeatedEarlier(step) => format!(
            "has used the name `{step}` twice in an earlier attempt, so a replay could skip a write; give each action \
             its own name, check the target, and resolve the step with `ringfence job resolve`"
        ),
        HistoryRefusal::Ambiguous => "is running several steps, and this write does not show which of them makes it, so \
             it was not sent; run the steps that use this client one at a time".into(),
        HistoryRefusal::NoStep(step) => format!("has no step `{step}` to resolve; see `ringfence job show`"),
        HistoryRefusal::InUse(attempt) => format!("is held by the worker of attempt {attempt}; stop that worker, or wait until it ends"),
        HistoryRefusal::MayStillLand(step, seconds) => format!(
            "has sent a write for `{step}` that can still take effect; wait for {seconds} s, check the target again, and retry"
        ),
        HistoryRefusal::Full(limit) => {
            format!("has reached the limit of {limit} steps and writes; split the work into several jobs")
        }
        HistoryRefusal::NoMemory => {
            "cannot record more, because the histories of the tenant's open jobs are too large; finish or cancel some of \
             them, or return smaller results from steps"
                .into()
        }
    }
}
