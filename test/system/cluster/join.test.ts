/** The shortest case of a managed cluster, for `npm test`. managed.test.ts has the details. */
import test from 'ava'
import { makeMachines, start } from '../../lab/cluster/light-hosts.ts'
import { form } from '../../lab/cluster/state.ts'
import { eventually } from '../../wait.ts'

test('cluster init and join connect the endpoints of two hosts', async (t) => {
  const [h1, h2] = makeMachines(t, 2)
  await start(h1, h2)
  t.false(await h1.reaches(h2))
  await form([h1, h2])
  await eventually(t, () => h1.reaches(h2), true)
  await eventually(t, () => h2.reaches(h1), true)
})
