// Turns the nodes' events into sentences, and leaves out those that tell nothing new.
//
// The feed exists to wake its readers: it has an empty event for each change of a record, and
// earlier releases repeat a task's state at each step.

import { isCrash } from "./format.js";
import { shortName } from "./projects.js";
import { taskTitle } from "./task-table.js";

const TASK_ENDINGS = {
  waiting: ["is waiting"],
  running: ["has begun", "busy"],
  done: ["succeeded", "good"],
  "done with warnings": ["ended with warnings", "warn"],
  failed: ["failed", "bad"],
  cancelled: ["was cancelled"],
};
const SETTINGS = { cpus: "vCPUs", memory_bytes: "memory", max_cpus: "maximum vCPUs", max_memory_bytes: "maximum memory", on_node_loss: "fail-over", replicate_seconds: "replication" };

const because = (why) => (why ? `: ${why.replace(/\.$/, "")}` : "");

// Each function below returns `{text, tone, topic}`. A sentence is dropped if it was also the last
// one of its topic; without a topic it always counts.

function aboutTask({ task: { title, outcome, routine }, name }) {
  if (routine && outcome !== "failed") return null;
  const [ending, tone] = TASK_ENDINGS[outcome] ?? ["has ended"];
  return { text: `${taskTitle({ title, subject: name })} ${ending}`, tone };
}

function aboutState({ state, why, taken_from, migrated_to }, name) {
  if (migrated_to) return { text: `${name} migrated to ${migrated_to}`, tone: "good" };
  if (taken_from) return { text: `${name} failed over from ${taken_from}${because(why)}`, tone: "warn" };
  if (state === "running") return { text: `${name} is running`, tone: "good" };
  // The task says that it starts or stops.
  if (state === "starting" || state === "stopping") return null;
  const tone = state === "unresponsive" || isCrash(why) ? "bad" : state === "paused" && why ? "warn" : undefined;
  // The line has its own time, in the reader's zone.
  return { text: `${name} is ${state}${because(why?.replace(/ at \d{4}-[\d-]+ [\d:]+/, ""))}`, tone };
}

function aboutVm({ data, node_id }, name) {
  const { changed, replica, backup_verification: outcome, target, site, copy, why } = data;
  if (changed) return { text: `The settings of ${name} were changed: ${changed.map((one) => SETTINGS[one] ?? one.replaceAll("_", " ")).join(", ")}` };
  if (data.balanced_to) return { text: `Balancing sends ${name} to ${data.balanced_to}${because(why)}` };
  if (data.warning) return { text: `${name}: ${data.warning}`, tone: "warn" };
  if ("outage" in data) return data.outage ? { text: `${name}: ${data.outage}`, tone: "warn", topic: "outage" } : null;
  if (outcome) {
    const finding = outcome === "failed" ? "could not be verified" : `was found ${outcome}`;
    return { text: `A backup of ${name} in ${target} ${finding}${because(why)}`, tone: outcome === "intact" ? "good" : "bad" };
  }
  if (copy) {
    const text = `The copy of ${name} at site ${site} ${copy === "ended" ? "has ended" : `is ${copy}`}${because(why)}`;
    return { text, tone: { failing: "bad", current: "good" }[copy], topic: `copy ${site}` };
  }
  if (replica?.why) return { text: `The replica of ${name} is lagging${because(replica.why)}`, tone: "warn", topic: "replica" };
  if ("replica" in data) return replica?.node && { text: `${name} has a current replica on ${replica.node}`, tone: "good", topic: "replica" };
  if (!data.state && !data.migrated_to) return aboutUnknown(data, name);
  return { ...aboutState(data, name), topic: `state ${node_id}` };
}

const NODE_STATES = { lost: ["is lost, so its VMs with fail-over restart elsewhere", "bad"], "in doubt": ["may be lost", "warn"], back: ["is back", "good"] };

function aboutNode({ data, node, name }) {
  const { state, gateway_of, cordoned, reason, site, copy, copy_of, why } = data;
  if (data.planned) return { text: `${name} is down for a planned stop`, topic: "state" };
  if (NODE_STATES[state]) return { text: `${name} ${NODE_STATES[state][0]}`, tone: NODE_STATES[state][1], topic: "state" };
  if (data.cut_off) return { text: `${name} has lost ${data.cut_off}${because(why)}`, tone: "bad" };
  if (data.overloaded) return { text: data.overloaded.replace(/\.$/, ""), tone: "warn" };
  if (data.reconnected) return { text: `${name} is no longer cut off from ${data.reconnected}`, tone: "good" };
  if (gateway_of) return { text: `${name} is the gateway of network ${shortName(gateway_of)}`, topic: "gateway", about: gateway_of };
  if ("cordoned" in data) return { text: cordoned ? `${node} is cordoned${because(reason)}` : `${node} accepts VMs again`, topic: "cordon", about: node };
  if (!copy) return aboutUnknown(data, name || node);
  const text = `The copy of ${copy_of} from site ${site} ${{ deleted: "was deleted", receiving: "receives rounds" }[copy] ?? `is ${copy}`}${because(why)}`;
  return { text, tone: copy === "failing" ? "bad" : undefined, topic: `copy ${site} ${copy_of}` };
}

const aboutImage = ({ data, node_id }, name) =>
  "stored" in data ? { text: `Image ${name} was ${data.stored ? "added" : "removed"}`, topic: node_id } : aboutUnknown(data, name);

/** A newer node may know more events. */
function aboutUnknown(data, name) {
  const details = Object.entries(data).map(([key, value]) => `${key} ${typeof value === "string" ? value : JSON.stringify(value)}`);
  return details.length > 0 && { text: `${name} reports ${details.join(", ")}` };
}

const DESCRIBERS = { task: aboutTask, vm: aboutVm, node: aboutNode, image: aboutImage };
const MAX_LINES = 10000;

/** The sentences of all events so far. A task has one, which follows its state. */
export class Chronicle {
  #lines = new Map();
  #lastByTopic = new Map();

  /** Add `events`, oldest first. */
  add(events) {
    for (const event of events) {
      const name = shortName(event.name);
      const { text, tone, topic, about = event.subject } = DESCRIBERS[event.kind]?.(event, name) || {};
      const id = event.kind === "task" ? event.subject : `${event.node_id} ${event.number}`;
      const sentence = text && `${text}.`;
      if (!text || this.#lines.get(id)?.sentence === sentence) continue;
      if (topic) {
        if (this.#lastByTopic.get(`${about} ${topic}`) === text) continue;
        this.#lastByTopic.set(`${about} ${topic}`, text);
      }
      this.#lines.delete(id);
      this.#lines.set(id, { ...event, id, sentence, tone });
      if (this.#lines.size > MAX_LINES) this.#lines.delete(this.#lines.keys().next().value);
    }
  }

  newestFirst() {
    return [...this.#lines.values()].reverse().sort((a, b) => b.time - a.time);
  }
}
