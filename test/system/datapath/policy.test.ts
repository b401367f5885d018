import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import { testPolicy } from '../../lab/suites/policy-suite.ts'

testPolicy(test, { datapath: 'ebpf', open: () => Engine.open() })
