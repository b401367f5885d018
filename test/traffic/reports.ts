/** A source of the forwarder's reports. */
import type { TrafficReport } from '../../forwarder/observe/report.ts'
import { Emitter } from '../../runtime/emitter.ts'

export class Reports extends Emitter<TrafficReport> {
  send(parts: Partial<TrafficReport>): void {
    const empty = { forwarded: [], denials: [], serverNames: [], losses: [] }
    this.emit({ ...empty, hasSensor: true, epoch: 1, ...parts })
  }
}
