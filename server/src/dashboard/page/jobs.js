// The table of jobs, and the runs of one job.

import { byId, setLongText, setText, syncList } from "./dom.js";
import { UNKNOWN, count, dateAndTime, duration, limit, number } from "./format.js";
import { showRows } from "./rows.js";

/** The table says how old its records are if they are older than this, as on engines that charge for listings. */
const OLD_MS = 10_000;

const ago = (ms) => `${duration(ms)} ago`;
const rule = ({ schedule, period_ms }) => (schedule ? `${schedule.expression} ${schedule.zone}` : period_ms && `every ${limit(period_ms)}`);
const due = ({ schedule }) => schedule && `next in ${duration(schedule.due_in_ms)}`;
const missed = ({ schedule }) => (schedule?.missed ? `${number(schedule.missed)}${schedule.truncated ? "+" : ""} missed` : "");
const trouble = ({ overdue, failed }) => (overdue ? "overdue" : failed ? "failed" : "");
const earlier = ({ earlier_failed }) => (earlier_failed ? "earlier runs failed" : "");

function fillRow(row, job) {
  const { name, success_age_ms, failures, runs_kept, last } = job;
  const field = (name) => row.querySelector(`.${name}`);
  const set = (name, text) => setText(field(name), text);
  setLongText(field("name"), name, 12);
  set("overdue", trouble(job));
  set("earlier", earlier(job));
  set("missed", missed(job));
  set("failures", failures && runs_kept > 1 ? `${number(failures)} of ${count(runs_kept, "run")} failed` : "");
  field("name").dataset.job = field("failures").dataset.job = name;
  set("rule", rule(job) ?? UNKNOWN).title = rule(job) ?? "";
  set("due", due(job) ?? "");
  setLongText(field("owner"), last?.owner ?? UNKNOWN, 8);
  set("started", last ? ago(last.age_ms) : UNKNOWN);
  set("took", last?.duration_ms == null ? UNKNOWN : limit(last.duration_ms));
  // The details have the package of an exception's type.
  set("result", last?.result.replace(/: .*\./, ": ") ?? "unreadable record").title = last?.result ?? "";
  field("result").classList.toggle("failed", last?.failed ?? true);
  set("success", success_age_ms !== null ? ago(success_age_ms) : last ? "never" : UNKNOWN);
}

export function showJobs({ rows, total, in_trouble, truncated, error, age_ms }, query, isNewList) {
  setText(byId("total-trouble"), error ? UNKNOWN : number(in_trouble)).classList.toggle("failed", in_trouble > 0);
  const missing = truncated ? "Jobs may be missing, because the engine has more than the service scans, or is moving them between its nodes." : "";
  setText(byId("job-notice"), error ? `The jobs cannot be listed: ${error}.` : missing);
  const none = !total ? "No job that you may see has a recorded run." : query.has("search") ? "No job matches." : "No job is in trouble.";
  setText(byId("job-empty"), rows.length || error ? "" : none);
  setText(byId("job-age"), age_ms > OLD_MS ? `Runs that started in the last ${duration(age_ms)} may be missing. A job's details are current.` : "");
  showRows("jobs", "job-row", rows, (job) => job.name, fillRow, isNewList);
}

function fillRun(item, run) {
  const set = (name, text) => setText(item.querySelector(`.${name}`), text);
  set("result", run.result).classList.toggle("failed", run.failed);
  set("started", `${dateAndTime(run.start_ms)} (${ago(run.age_ms)})`);
  set("took", run.duration_ms === null ? "" : limit(run.duration_ms));
  set("owner", run.owner);
  set("scheduled", run.scheduled_ms === null ? "" : dateAndTime(run.scheduled_ms));
  set("run-key", run.key ?? "");
  set("token", run.token);
}

/** Shows the runs of a job, and returns its summary. */
export function showJobDetails(job) {
  byId("job-lock").dataset.lock = job.name;
  syncList(byId("runs"), "run-item", job.runs, (run) => `${run.token} ${run.start_ms}`, fillRun);
  if (!job.runs.length) return "This job has no recorded runs.";
  return [trouble(job), earlier(job), rule(job), due(job), missed(job), count(job.runs.length, "recorded run")].filter(Boolean).join(", ");
}
