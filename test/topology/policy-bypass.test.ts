/** Which second networks let a container avoid its egress list. */
import test from 'ava'
import { findBypassed } from '../../topology/policy/in-force.ts'
import { Site } from '../isolation/site.ts'
import { hostile, routed } from '../isolation/suite.ts'

test('a security group hides the bypass of a list only if it filters egress', async (t) => {
  for (const hasEgressRules of [false, true]) {
    const { store } = await Site.open((plan) => {
      for (const number of [1, 2]) plan.network(number)
      plan.group('web', ['accept'])
      if (hasEgressRules) plan.group('web-out', ['drop'])
      plan.container(hostile, { policy: { egress: [] }, sandbox: '/netns/1' })
      plan.container(routed, { groups: ['web'], sandbox: '/netns/1' })
    })
    const member = store.get('endpoint', routed.id)
    t.is(member && findBypassed(store, member)?.id, hasEgressRules ? undefined : hostile.id)
  }
})
