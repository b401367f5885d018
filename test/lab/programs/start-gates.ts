/**
 * A module for `node --import` that pauses the start of an agent while certain files exist: /run/hold-main before it
 * opens its store, and /run/hold-worker before the forwarding worker runs. A paused thread creates FILE.reached.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { Server } from 'node:net'
import { isMainThread } from 'node:worker_threads'

function pauseWhile(file: string): void {
  if (existsSync(file)) writeFileSync(`${file}.reached`, '')
  while (existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10)
}

if (isMainThread) {
  const { listen } = Server.prototype
  Server.prototype.listen = function (this: Server, ...words: unknown[]) {
    pauseWhile('/run/hold-main')
    return Reflect.apply(listen, this, words)
  }
} else pauseWhile('/run/hold-worker')
