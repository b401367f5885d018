/** The firewall and NAT suite on three hosts. */
import test from 'ava'
import { testPolicy } from '../../lab/policy-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testPolicy(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
