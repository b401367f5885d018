/** `midonet flows --follow` with an agent whose record is incomplete. */
import test from 'ava'
import { followFlows } from '../../cli/midonet/flow-view.ts'

test.serial('following names each loss once, and no lines that only wait', async (t) => {
  const overload = { code: 'overload', container: 'scanner' }
  const responses = [[overload], [overload, { code: 'waiting' }, { code: 'no-sensor', host: 'b' }]]
  const call = async () => {
    const gaps = responses.shift()
    if (gaps === undefined) throw new Error('the agent has stopped')
    return { flows: [], isCut: true, gaps }
  }
  const printed: string[] = []
  const { error } = console
  t.teardown(() => Object.assign(console, { error }))
  console.error = (text) => printed.push(text)
  await t.throwsAsync(followFlows({ call } as never, {}, { isJson: true }), { message: /stopped/ })
  t.deepEqual(printed, [
    'Some allowed connections of scanner are missing: they had too many different addresses and ports.',
    'Some allowed connections on host b are missing: the kernel cannot run or attach eBPF programs.',
  ])
})
