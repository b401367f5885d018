/** Keeps the agent's memory close to what it uses. The defaults of V8 and of the C library suit a larger host. */

import type { Core } from '../core/core.ts'
import { trimAllocator } from '../datapath/linux/allocator.ts'
import { collectGarbage } from '../runtime/garbage.ts'
import type { Scope } from '../runtime/scope.ts'
import { reportedElsewhere } from '../values/error.ts'

const limits = {
  checkMs: 10_000,
  /** The growth after which garbage is collected. */
  growthBytes: 4e6,
  /** The growth after which that happens although the agent is busy. */
  busyGrowthBytes: 16e6,
  /** The share of a CPU below which the agent counts as idle, so that a pause of the worker delays few packets. */
  idleShare: 0.05,
} as const

/** Gives memory back during and after a busy time. V8 does that only for an idle thread with an event loop. */
export function releaseMemory(scope: Scope, forwarding: Pick<Core['forwarding'], 'call'>): void {
  let leastBytes = 0
  let usage = process.cpuUsage()
  scope.loop({
    name: 'memory',
    firstMs: limits.checkMs,
    pass: async () => {
      const { user, system } = process.cpuUsage(usage)
      const bytes = process.memoryUsage.rss()
      leastBytes = Math.min(leastBytes, bytes)
      if (bytes - leastBytes > limits.growthBytes) {
        const isIdle = (user + system) / 1000 < limits.idleShare * limits.checkMs
        const collects = isIdle || bytes - leastBytes > limits.busyGrowthBytes
        if (collects && !isIdle) collectGarbage()
        // A worker that is not running has no garbage, and is reported elsewhere.
        if (collects) await forwarding.call('collectGarbage').catch(reportedElsewhere)
        trimAllocator()
        if (collects) leastBytes = process.memoryUsage.rss()
      }
      usage = process.cpuUsage()
      return limits.checkMs
    },
  })
}
