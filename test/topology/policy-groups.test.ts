/** The groups whose members need a DNS server of their own. */
import test from 'ava'
import { groupsRestrictEgress } from '../../topology/policy/groups.ts'
import { Site } from '../isolation/site.ts'

test('groups restrict egress if one may deny, or if none accepts everything', async (t) => {
  const tcp = { protocol: { is: 6 } }
  const { store } = await Site.open((plan) => {
    plan.group('open-out', ['accept', tcp], ['accept'], ['drop'])
    plan.group('some-out', ['accept', tcp])
    plan.group('strict-out', ['drop', tcp], ['accept'])
    plan.group('watch-out', ['drop'])
    plan.draft.put('chain', { id: 'watch-out', name: 'watch-out', observes: true })
  })
  for (const [groups, isRestricted] of Object.entries({
    new: false,
    open: false,
    watch: false,
    'some new': false,
    some: true,
    'new strict': true,
    'strict open': true,
    'watch strict': true,
  }))
    t.is(groupsRestrictEgress(store, groups.split(' ')), isRestricted, groups)
  t.false(groupsRestrictEgress(store, undefined))
})
