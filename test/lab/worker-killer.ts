/** A module for `node --import` that makes SIGUSR2 end the agent's forwarding worker, as a crash would. */
import { isMainThread, type Worker } from 'node:worker_threads'

if (isMainThread) {
  let worker: Worker | undefined
  process.on('worker', (started) => {
    worker = started
  })
  process.on('SIGUSR2', () => void worker?.terminate())
}
