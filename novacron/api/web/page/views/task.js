// One task: what, who and where, its report and its steps.

import { call, path } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { count, dateTime, duration } from "../parts/format.js";
import { cancelTask, isActive, progressBar } from "../parts/notices.js";
import { isMember, shortName } from "../parts/projects.js";
import { table } from "../parts/table.js";
import { fullReport, outcomeBadge } from "../parts/task-reports.js";
import { durationSeconds, taskTitle } from "../parts/task-table.js";
import { actionButton, card, facts, failure, heading, link, note } from "../parts/widgets.js";

function subject({ resource, subject: name }) {
  return resource?.kind === "vm" && resource.id ? link(shortName(resource.name), "machines", resource.id) : shortName(name);
}

function steps(task) {
  const unfinished = isActive(task) ? "still running" : "interrupted";
  const columns = [
    { title: "Step", long: true, cell: (step) => [note(step.omitted_before > 0 && `After ${count(step.omitted_before, "more step")}:`), step.text] },
    { title: "Began", minor: true, figures: true, cell: (step) => dateTime(step.started_at) },
    { title: "Duration", minor: true, figures: true, cell: (step) => (step.finished_at ? duration(durationSeconds(step)) : unfinished) },
  ];
  return task.steps.length > 0 && [h("h2", {}, "Steps"), table(columns, task.steps.map((step, id) => ({ ...step, id })), "")];
}

export default (id) => ({
  title: "Task",
  async load() {
    // The tasks between sites belong to no project, whichever is chosen.
    const task = await call("GET", path`/tasks/${id}`, undefined, isMember() ? undefined : {});
    this.every = isActive(task) ? 1000 : 60000;
    return task;
  },
  render: (task) => [
    heading([taskTitle(task), outcomeBadge(task)], isActive(task) && actionButton("Cancel task", () => cancelTask(task))),
    card(
      "Task",
      facts({
        Subject: subject(task),
        "Started by": task.started_by,
        Node: task.node && (isMember() ? task.node : link(task.node, "overview", task.node)),
        Created: dateTime(task.created_at),
        Duration: task.finished_at && duration(durationSeconds(task)),
        Attempts: task.attempts > 1 && task.attempts,
        Progress: isActive(task) && progressBar(task),
        Id: task.id,
      }),
    ),
    task.error && h("p", { class: "banner bad" }, failure(task.error)),
    task.report && fullReport(task),
    steps(task),
  ],
});
