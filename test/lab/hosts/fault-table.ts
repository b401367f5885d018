/** The procedure of the fault table: each fault must break traffic, and then be repaired or named within a minute. */
import type { ExecutionContext } from 'ava'
import type { Status } from '../../../diagnostics/status/status.ts'
import type { ProblemCode } from '../../../problems/index.ts'
import { eventually, waitFor } from '../../wait.ts'
import type { Engine } from '../engine.ts'

const minuteMs = 60_000

/** Returns whether a kind of traffic works. It waits at most `seconds` for a reply. */
export type Probe = (seconds: number) => Promise<boolean>

/** A shell script for the host, or a function. */
type Step = string | (() => Promise<unknown>)

/** A row of the table. */
export type Fault = {
  readonly name: string
  readonly breaks: Probe
  readonly inject: Step
  /** The default run includes this row. */
  readonly isQuick?: true
} & (
  | {
      /** The repair that the status lists, if the agent has to do more than handle packets. */
      readonly repair: RegExp | undefined
      /** The fault needs a running agent, which ends the outage too soon for a probe to see it. */
      readonly isBrief?: true
    }
  | {
      readonly problem: ProblemCode
      /** Removes the fault. It receives the problem's message, so that it can follow the remedy. */
      readonly undo: string | ((message: string) => Promise<unknown>)
    }
)

/** Injects a fault and checks the outcome. Only the periodic checks find it, because it reads no fresh status. */
export async function runFault(t: ExecutionContext, engine: Engine, fault: Fault): Promise<void> {
  const { breaks, inject } = fault
  const run = (step: Step) => (typeof step === 'string' ? engine.sh(step) : step())
  const problems = async () => (await engine.status()).problemDetails ?? []
  await waitFor('traffic before the fault', () => breaks(1), true)
  await waitFor('no problem before the fault', problems, [])
  const start = new Date().toISOString()
  const repairs = ({ repairs }: Status) =>
    repairs.flatMap(({ time, what }) => (time >= start ? what : [])).join('\n')
  if ('problem' in fault) {
    await run(inject)
    const isNamed = (all: readonly { code: string }[]) =>
      all.some(({ code }) => code === fault.problem)
    const found = await waitFor(fault.problem, problems, isNamed, minuteMs)
    t.log(
      `named after ${Math.round((Date.now() - Date.parse(start)) / 1000)} s: ${found[0]?.message}`,
    )
    try {
      t.deepEqual(
        found.filter(({ code }) => code !== fault.problem),
        [],
        'no other cause is named',
      )
      t.false(await breaks(1), 'the fault breaks traffic')
      t.is(repairs(await engine.status()), '', 'nothing counts as repaired')
    } finally {
      const { undo } = fault
      await (typeof undo === 'string' ? run(undo) : undo(found[0]?.message ?? ''))
    }
  } else {
    if (fault.isBrief) await run(inject)
    else await whilePaused(t, engine, breaks, () => run(inject))
    const read = async () => repairs(await engine.status())
    await waitFor('the repair', read, fault.repair ?? '', minuteMs)
  }
  await waitFor('traffic after the fault', () => breaks(1), true, minuteMs)
  await eventually(t, problems, [], 2 * minuteMs)
}

/** Injects a fault while the agent is paused, so that the probe sees the outage before the repair. */
async function whilePaused(
  t: ExecutionContext,
  engine: Engine,
  probe: Probe,
  inject: () => Promise<unknown>,
): Promise<void> {
  await engine.signalAgent('STOP')
  try {
    t.true(await probe(5), 'traffic does not need the agent')
    await inject()
    t.false(await probe(1), 'the fault breaks traffic')
  } finally {
    await engine.signalAgent('CONT')
  }
}
