import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import { testL2 } from '../../lab/suites/l2-suite.ts'

testL2(test, { datapath: 'ebpf', open: () => Engine.open() })
