// Data that a page polls. Sources are independent, so one that is slow, failing or denied does not hold up the others.

import { POLL_TIMEOUT_MS, call, isDenied } from './api.js';
import { decode } from './text.js';

/** @template T */
export class Source {
  /** @type {T | undefined} The last result. It outlasts a failure, which the frame reports. */
  value;
  /** @type {Error | undefined} */
  error;
  updatedAt = 0;
  isLoading = false;
  #dueAt = 0;

  /**
   * @param {string} name Completes "Cannot load".
   * @param {() => Promise<T>} load
   */
  constructor(name, load, intervalMs = 1000) {
    this.name = name;
    this.load = load;
    this.intervalMs = intervalMs;
  }

  /** Loads if that is due, and returns whether it was. */
  async poll() {
    if (this.isLoading || performance.now() < this.#dueAt) return false;
    this.isLoading = true;
    this.#dueAt = performance.now() + this.intervalMs;
    try {
      this.value = await this.load();
      this.error = undefined;
      this.updatedAt = Date.now();
    } catch (error) {
      this.error = error instanceof Error ? error : new Error(String(error));
      // Further attempts would fill the ACL log.
      if (isDenied(error)) [this.value, this.#dueAt] = [undefined, Infinity];
    }
    this.isLoading = false;
    return true;
  }

  expire() {
    this.#dueAt = 0;
  }
}

/** @param {import('./api.js').Command} command */
export const pollText = async (command) => decode(await call(command, 0, POLL_TIMEOUT_MS));

/** @type {(name: string, sections: string[]) => Source<Record<string, string>>} */
export function infoSource(name, sections) {
  return new Source(name, async () => {
    const fields = (await pollText(['INFO', ...sections])).matchAll(/^(\w+):(.*)$/gm);
    return Object.fromEntries([...fields].map((match) => match.slice(1)));
  }, 2000);
}
