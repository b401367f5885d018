/** Runs OpenStack's own tests. */
import type { ExecutionContext } from 'ava'
import { type Controller, commandMs } from './controller.ts'

/** Runs a command that calls pytest; at least `count` tests pass, and none fails. */
export async function passes(
  t: ExecutionContext,
  controller: Controller,
  count: number,
  command: string,
): Promise<void> {
  t.timeout(commandMs)
  // When interrupted, pytest still reports the failures.
  const said = await controller.sh(
    `timeout -s INT ${commandMs / 1000 - 60} ${command} 2>&1 | tee /root/pytest.log`,
  )
  t.log(said.slice(-6_000))
  const [last = ''] = said.trim().split('\n').slice(-1)
  t.false(said.includes('KeyboardInterrupt'), 'it ends in time')
  t.notRegex(last, /failed|error/)
  t.true(Number(/(\d+) passed/.exec(last)?.[1]) >= count)
}
