// Tables of tasks: those of the cluster, and the history of one VM.

import { get } from "./api.js";
import { missingNodeWarnings } from "./cluster.js";
import { dateTime, duration } from "./format.js";
import { cancelTask, isActive, progressBar } from "./notices.js";
import { qualifiedName, shortName } from "./projects.js";
import { pagedTable } from "./table.js";
import { briefReport, outcomeBadge } from "./task-reports.js";
import { actionButton, failure, link, note } from "./widgets.js";

/** Return the title of a task, or of a task's event, without the project that the user works in. */
export const taskTitle = ({ title, subject }) => (subject ? title.replace(subject, () => shortName(subject)) : title);

export const durationSeconds = ({ started_at: began, finished_at: ended }) => (began && ended ? Math.max(0, ended - began) : null);

function result(task) {
  if (task.error) return failure(task.error);
  return isActive(task) ? progressBar(task) : briefReport(task);
}

/** The token that a person has used gets a line of its own, which keeps the column narrow. */
function startedBy({ started_by: text }) {
  const at = text.lastIndexOf(" with token ");
  return at < 0 ? text : [text.slice(0, at + 1), note(text.slice(at + 1))];
}

export const TASK_COLUMNS = [
  { title: "Task", long: true, value: taskTitle, cell: (task) => Object.assign(link(taskTitle(task), "tasks", task.id), { className: "sentence" }) },
  { title: "State", value: (task) => task.outcome, cell: outcomeBadge },
  { title: "Result", long: true, cell: result },
  { title: "Started by", minor: true, value: (task) => task.started_by, cell: startedBy },
  { title: "Node", minor: true, figures: true, value: (task) => task.node },
  { title: "Created", minor: true, wraps: true, value: (task) => task.created_at, cell: (task) => dateTime(task.created_at) },
  { title: "Duration", minor: true, unlisted: true, figures: true, value: durationSeconds, cell: (task) => duration(durationSeconds(task)) },
];

export const CANCEL_COLUMN = { end: true, cell: (task) => isActive(task) && actionButton("Cancel", () => cancelTask(task)) };

const activeThenNewest = (a, b) => isActive(b) - isActive(a) || b.created_at - a.created_at;

/** Return the tasks of all nodes, the active ones first and then the newest, and the nodes that did not respond. */
export async function loadTasks(query = "") {
  const { tasks, elsewhere, missing_nodes: missing } = await get(`/cluster/tasks${query}`);
  return { tasks: [...tasks, ...elsewhere].sort(activeThenNewest), missing };
}

/** Load the history of a VM. Its backups are resources of their own, and are found by its name. */
export async function loadVmTasks(vm) {
  const queries = [{ resource: vm.id }, { subject: qualifiedName(vm.name) }];
  const [own, named] = await Promise.all(queries.map((query) => loadTasks(`?${new URLSearchParams(query)}`)));
  const isAlsoOfVm = ({ resource, created_at: at }) => at >= vm.created_at && (resource?.kind === "backup" || (resource?.kind === "vm" && !resource.id));
  const tasks = [...own.tasks, ...named.tasks.filter(isAlsoOfVm)].filter((task) => !task.routine || task.outcome === "failed");
  return { tasks: tasks.sort(activeThenNewest), missing: own.missing };
}

/** Render what `loadVmTasks` has returned. */
export const vmTasks = ({ tasks, missing }) => [
  missingNodeWarnings(missing, "tasks"),
  pagedTable("tasks", [...TASK_COLUMNS, CANCEL_COLUMN], tasks, "The nodes remember no task of this VM."),
];
