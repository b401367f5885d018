/** The output of `midonet trace --list` and `--show`. */

import type { RecordedTraces } from '../core/worker/worker.ts'
import type { Reader } from '../topology/store/store.ts'
import { TracePacketError } from './packet.ts'

/** Lists the trace requests, each with the number of packets that it will still record on this host. */
export function listTraces(reader: Reader, { requests }: RecordedTraces): string {
  const traces = reader.list('traceRequest')
  if (traces.length === 0)
    return "no trace requests; create one with midonet cli -e 'tracerequest create bridge BRIDGE'"
  return traces
    .map(({ id, name, device, limit, enabled }) => {
      const left = requests.find((request) => request.id === id)?.left
      const state = !enabled ? 'disabled' : left === undefined ? 'at its limit' : `${left} left`
      const label = name === undefined ? id : `${id} ${name}`
      return `${label}: ${device.kind} ${device.id}, ${state} of ${limit}`
    })
    .join('\n')
}

/** Returns the id of the trace request with an id or name. @throws TracePacketError if there is none */
export function findTraceRequest(reader: Reader, text: string): string {
  const found = reader.list('traceRequest').find(({ id, name }) => id === text || name === text)
  if (found !== undefined) return found.id
  throw new TracePacketError(
    `trace request ${text} does not exist; midonet trace --list lists them`,
  )
}

/** Formats recorded traces. */
export function formatRecordedTraces({ stories }: RecordedTraces): string {
  if (stories.length === 0) return 'no packet has matched the condition on this host yet'
  return stories.map(({ number, time, text }) => `#${number} ${time}\n${text}`).join('\n\n')
}
