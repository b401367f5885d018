/**
 * Sequences of ordinary events in a cluster of three hosts, after each of which an application that spans the hosts
 * must still do what its Compose file says. docs/development/testing.md describes the variables.
 */
import test from 'ava'
import { replayAll, soak } from '../../lab/history/soak.ts'

const { HISTORY } = process.env
const settings = { isCluster: true }

if (HISTORY) test('the given sequences violate no invariant', replayAll, HISTORY, settings)
else test('random events in a cluster violate no invariant', soak, settings)
