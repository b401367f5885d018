/** A failed assertion. It runs in its own process, because the tests turn a violation into a failure. */
import { spawnSync } from 'node:child_process'
import test from 'ava'

test('a failed assertion is logged, becomes one problem, and stops nothing', (t) => {
  const script = `
    import { assertInvariant, violatedInvariants } from '${new URL('../../runtime/invariant.js', import.meta.url)}'
    for (const holds of [true, false, false]) assertInvariant(holds, 'it holds')
    console.log(JSON.stringify(violatedInvariants()))`
  const { stdout, stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', script])
  t.deepEqual(JSON.parse(`${stdout}`), [{ code: 'assertion-failed', statement: 'it holds' }])
  t.regex(`${stderr}`, /expected that it holds/)
})
