/** The firewall and NAT suite on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testPolicy } from '../../lab/suites/policy-suite.ts'

testPolicy(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
