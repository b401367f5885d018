/**
 * A module for `node --import` that makes SIGUSR2 end the agent's forwarding worker, as a crash would. SIGURG holds
 * back its requests until the next SIGURG, as if it were busy.
 */
import { isMainThread, type Worker } from 'node:worker_threads'

if (isMainThread) {
  let worker: Worker | undefined
  let held: unknown[] | undefined
  process.on('worker', (started) => {
    worker = started
    const post = started.postMessage.bind(started)
    started.postMessage = (request) => (held === undefined ? post(request) : held.push(request))
  })
  process.on('SIGURG', () => {
    const requests = held
    held = requests === undefined ? [] : undefined
    for (const request of requests ?? []) worker?.postMessage(request)
  })
  process.on('SIGUSR2', () => void worker?.terminate())
}
