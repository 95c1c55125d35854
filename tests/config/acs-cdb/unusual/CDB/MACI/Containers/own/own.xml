<Container ImplLang="java"><DeployInfo Host="gas07"/></Container>
