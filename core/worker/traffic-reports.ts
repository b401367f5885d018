/** The worker's reports of its traffic. */
import type { Forwarder } from '../../forwarder/forwarder.ts'
import type { TrafficReport } from '../../forwarder/observe/report.ts'

/** The interval at which a busy worker looks for lost upcalls. */
const checkMs = 1_000

/** Collects the parts of a report, so that those of one connection arrive together. */
export class TrafficReports {
  readonly #forwarder: Forwarder
  readonly #origin: Pick<TrafficReport, 'hasSensor' | 'epoch'>
  readonly #send: (report: TrafficReport) => void
  /** The time of the next check. Upcalls are lost only beside others, so an idle worker needs none. */
  #checkMs: number | undefined

  constructor(
    forwarder: Forwarder,
    origin: Pick<TrafficReport, 'hasSensor' | 'epoch'>,
    send: (report: TrafficReport) => void,
  ) {
    this.#forwarder = forwarder
    this.#origin = origin
    this.#send = send
  }

  /** Call it after each round, with the number of its upcalls. */
  flushRound(upcalls: number): void {
    if (upcalls > 0) this.#checkMs ??= performance.now() + checkMs
    this.flush()
  }

  /** Reads the sensor now, or the sensor and the denials of `ports`, and reports. Returns whether more is waiting. */
  read(ports: readonly string[] | undefined): boolean {
    const { traffic, tls } = this.#forwarder
    const hasMore = ports === undefined ? traffic.step(true) : traffic.catchUpWith(new Set(ports))
    tls.tick(true)
    this.flush(true)
    return hasMore
  }

  /** Sends a report if a part of it is due, or with `isForced`. */
  flush(isForced = false): void {
    const { traffic, tls } = this.#forwarder
    const denials = this.#forwarder.takeDenials(isForced)
    const serverNames = tls.names.take(isForced)
    // A server name needs the route of its connection, and a denial may belong to the later leg of one.
    const needsRoutes = denials.length + serverNames.length > 0
    if (needsRoutes && !isForced) traffic.step()
    const forwarded = traffic.take(isForced || needsRoutes)
    for (const port of tls.names.takeLosses()) traffic.noteLoss(port)
    if (this.#checkMs !== undefined && (isForced || performance.now() >= this.#checkMs)) {
      this.#checkMs = undefined
      traffic.checkDenials()
    }
    const losses = traffic.takeLosses()
    const multicasts = traffic.takeMulticasts()
    const count = forwarded.length + losses.length + multicasts.length
    if (!isForced && !needsRoutes && count === 0) return
    this.#send({
      ...this.#origin,
      forwarded: forwarded.map(atWallTime),
      denials: denials.map(atWallTime),
      serverNames: serverNames.map(atWallTime),
      multicasts,
      losses,
    })
  }
}

function atWallTime<Part extends { readonly firstMs: number; readonly lastMs: number }>(
  part: Part,
): Part {
  return { ...part, firstMs: wallTimeOf(part.firstMs), lastMs: wallTimeOf(part.lastMs) }
}

/** Converts a time of the monotonic clock. `performance.timeOrigin` would be wrong after the system clock was set. */
export function wallTimeOf(monotonicMs: number): number {
  return Date.now() - (performance.now() - monotonicMs)
}
