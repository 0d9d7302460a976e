// The table of jobs.

import { byId, setText, syncList } from "./dom.js";
import { UNKNOWN, count, duration, limit, number } from "./format.js";

const ago = (ms) => `${duration(ms)} ago`;

function fillRow(row, { name, period_ms, success_age_ms, overdue, failed, schedule, last }) {
  const set = (field, text) => setText(row.querySelector(`.${field}`), text);
  set("rule", schedule ? `${schedule.expression} ${schedule.zone}` : period_ms === null ? UNKNOWN : `every ${limit(period_ms)}`);
  set("due", schedule ? `next in ${duration(schedule.due_in_ms)}` : "");
  set("missed", schedule?.missed ? `${number(schedule.missed)}${schedule.truncated ? "+" : ""} missed` : "");
  set("started", last ? ago(last.age_ms) : UNKNOWN);
  set("took", last?.duration_ms == null ? UNKNOWN : limit(last.duration_ms));
  set("result", last?.result ?? "unreadable record").classList.toggle("failed", last?.failed ?? true);
  set("success", success_age_ms !== null ? ago(success_age_ms) : last ? "never" : UNKNOWN);
  set("overdue", overdue ? "overdue" : failed ? "failed" : "");
  set("job", name);
  // The table cuts a long owner short.
  set("host", last?.owner ?? UNKNOWN).title = last?.owner ?? "";
}

/** The section is hidden while there is nothing to say. */
export function showJobs({ rows, total, in_trouble, truncated, error }) {
  byId("job-list").hidden = byId("job-total").hidden = !total && !truncated && !error;
  setText(byId("total-trouble"), error ? UNKNOWN : number(in_trouble)).classList.toggle("failed", in_trouble > 0);
  setText(byId("job-count"), error ? "" : (rows.length < total ? `${number(rows.length)} of ` : "") + count(total, "job"));
  const missing = truncated ? "The engine has more jobs than the service scans. Later names are missing." : "";
  setText(byId("job-notice"), error ? `The jobs cannot be listed: ${error}.` : missing);
  syncList(byId("jobs"), "job-row", rows, (job) => job.name, fillRow);
}
