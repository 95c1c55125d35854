<COB/>
