import test from 'ava'
import { testPolicy } from '../../lab/policy-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testPolicy(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
