// Active and recent tasks of all nodes.

import { clusterHeading, missingNodeWarnings } from "../parts/cluster.js";
import { isActive } from "../parts/notices.js";
import { Listing } from "../parts/table.js";
import { CANCEL_COLUMN, loadTasks, TASK_COLUMNS } from "../parts/task-table.js";
import { link } from "../parts/widgets.js";

const COLUMNS = [
  ...TASK_COLUMNS,
  // The name in the API, the audit log and the reference. The keyboard has the title's link.
  { title: "Kind", minor: true, figures: true, value: (task) => task.kind, cell: (task) => Object.assign(link(task.kind, "tasks", task.id), { className: "quiet", tabIndex: -1 }) },
  { title: "Id", unlisted: true, value: (task) => task.id },
  CANCEL_COLUMN,
];

const FILTERS = [
  { key: "state", title: "State", of: (task) => task.outcome },
  { key: "node", title: "Node", of: (task) => task.node },
  { key: "by", title: "Person", of: (task) => task.started_by },
];

export default () => {
  const listing = new Listing("tasks", COLUMNS, undefined, { filters: FILTERS });
  return {
    title: "Tasks",
    async load() {
      const loaded = await loadTasks();
      this.every = loaded.tasks.some(isActive) ? 1000 : null;
      return loaded;
    },
    render: ({ tasks, missing }) => [clusterHeading("Tasks"), missingNodeWarnings(missing, "tasks"), listing.render(tasks, "No tasks yet.")],
  };
};
